//! Who causes the load, and what takes the space: that part of the report, and of the page.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::mvcc::folders::{self, Folder};
use lockstep_host::golang::{human_bytes, printable};
use lockstep_host::text::amount::{leading, show_bytes};
use parking_lot::Mutex;
use serde::Serialize;

use super::chart::ms;
use super::html::Html;
use super::problems::span;
use crate::node::{Clearance, Node};
use crate::telemetry::load::Load;

/// So many tenants are reported, and so many prefixes by bytes and by keys.
const MOST: usize = 8;
/// The page has so many rows for each measure of the load.
const SHOWN: usize = 4;
/// The largest prefixes are looked for again after this many times as long as it took.
const REST: u32 = 50;
/// A report waits no longer for them, and has the former ones then.
const PATIENCE: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Largest {
    /// The result, and until when it is used.
    found: Mutex<(Vec<Folder>, Option<Instant>)>,
    search: Arc<tokio::sync::Mutex<()>>,
}

/// Names are escaped as in a string of Go.
#[derive(Serialize)]
pub(super) struct CallersReport {
    covered_ms: u64,
    users: Vec<LoadReport>,
    addresses: Vec<LoadReport>,
    prefixes: Vec<LoadReport>,
    largest: Vec<SizeReport>,
    /// The fullest, and then those with the most refusals.
    tenants: Vec<TenantReport>,
}

#[derive(Serialize)]
struct LoadReport {
    name: String,
    resource: Option<String>,
    #[serde(flatten)]
    load: Load,
}

#[derive(Serialize)]
struct SizeReport {
    name: String,
    resource: Option<String>,
    keys: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct TenantReport {
    name: String,
    keys: u64,
    max_keys: u64,
    bytes: u64,
    max_bytes: u64,
    watches: u64,
    refused: u64,
}

impl Largest {
    pub(super) async fn refresh(self: Arc<Largest>, node: &Node) {
        let search = async {
            let (only_one, view) = (self.search.clone().lock_owned().await, node.newest(Clearance::MEMBER));
            if self.found.lock().1.is_none_or(|until| until <= Instant::now()) {
                let search = move || {
                    let (began, _only_one) = (Instant::now(), only_one);
                    let found = folders::groups(&view, MOST);
                    *self.found.lock() = (found, Some(began + REST * began.elapsed()));
                };
                let _ = tokio::task::spawn_blocking(search).await;
            }
        };
        let _ = tokio::time::timeout(PATIENCE, search).await;
    }
}

impl CallersReport {
    pub(super) fn of(node: &Node, largest: &Largest) -> CallersReport {
        let (covered_ms, tables) = node.telemetry.load.heaviest();
        let row = |(name, load): &(Box<[u8]>, Load)| LoadReport {
            name: printable(name),
            resource: folders::resource(name),
            load: *load,
        };
        let [users, addresses, prefixes] = tables.map(|rows| rows.iter().map(row).collect());
        let size = |&Folder { ref prefix, keys, bytes }: &Folder| SizeReport {
            name: printable(prefix),
            resource: folders::resource(prefix),
            keys,
            bytes,
        };
        let largest = largest.found.lock().0.iter().map(size).collect();
        let mut tenants: Vec<_> = node.fairness.tenants().all().cloned().collect();
        tenants.sort_by_cached_key(|tenant| {
            Reverse(((tenant.fill() * 10.0) as u64, tenant.refused(), tenant.used().bytes))
        });
        let tenants = tenants.iter().take(MOST).map(|tenant| {
            let (settings, status) = (&tenant.settings, tenant.status());
            TenantReport {
                name: settings.name.clone(),
                keys: status.keys,
                max_keys: settings.max_keys,
                bytes: status.bytes,
                max_bytes: settings.max_bytes,
                watches: status.watches,
                refused: status.refused,
            }
        });
        CallersReport { covered_ms, users, addresses, prefixes, largest, tenants: tenants.collect() }
    }

    pub(super) fn draw(&self, html: &mut Html) {
        html.raw("<section><h2>Load on this member</h2><p class=\"dim\">");
        html.raw(if self.addresses.is_empty() && self.prefixes.is_empty() {
            "No requests in the last "
        } else {
            "The heaviest of the last "
        });
        html.text(span(self.covered_ms)).raw("</p>");
        for (title, rows) in [("User", &self.users), ("Address", &self.addresses), ("Prefix", &self.prefixes)] {
            let shown = leading(rows, SHOWN, |row| row.load.measures()).map(|LoadReport { name, resource, load }| {
                let time = ms(load.time_us as f64 / 1e3);
                (
                    name,
                    resource,
                    [load.requests.to_string(), human_bytes(load.bytes), time, load.watch_events.to_string()],
                )
            });
            table(html, title, ["Requests", "Bytes", "Time", "Watch events"], shown);
        }
        html.raw("</section>");
        if !self.largest.is_empty() {
            let rows = self
                .largest
                .iter()
                .map(|row| (&row.name, &row.resource, [row.keys.to_string(), human_bytes(row.bytes)]));
            table(html.raw("<section><h2>Largest prefixes</h2>"), "Prefix", ["Keys", "Bytes"], rows);
            html.raw("</section>");
        }
        if !self.tenants.is_empty() {
            let of = |used: String, most: u64, show: fn(u64) -> String| {
                if most == 0 { used } else { format!("{used} of {}", show(most)) }
            };
            let rows = self.tenants.iter().map(|row| {
                let keys = of(row.keys.to_string(), row.max_keys, |keys| keys.to_string());
                let bytes = of(human_bytes(row.bytes), row.max_bytes, show_bytes);
                (&row.name, &None, [keys, bytes, row.watches.to_string(), row.refused.to_string()])
            });
            table(
                html.raw("<section><h2>Fullest tenants</h2>"),
                "Tenant",
                ["Keys", "Bytes", "Watches", "Refused"],
                rows,
            );
            html.raw("</section>");
        }
    }
}

fn table<'a, const N: usize>(
    html: &mut Html,
    title: &'static str,
    head: [&'static str; N],
    rows: impl Iterator<Item = (&'a String, &'a Option<String>, [String; N])>,
) {
    let mut rows = rows.peekable();
    if rows.peek().is_none() {
        return;
    }
    html.raw("<table class=\"load\"><thead><tr><th>").raw(title).raw("</th>");
    head.iter().for_each(|title| _ = html.raw("<th class=\"number\">").raw(title).raw("</th>"));
    html.raw("</tr></thead><tbody>");
    for (name, resource, cells) in rows {
        html.raw("<tr><td><bdi>").text(if name.is_empty() { "(no folder)" } else { name }).raw("</bdi>");
        if let Some(resource) = resource {
            html.raw("<small>Kubernetes: ").text(resource).raw("</small>");
        }
        cells.iter().for_each(|cell| _ = html.raw("</td><td class=\"number\">").text(cell));
        html.raw("</td></tr>");
    }
    html.raw("</tbody></table>");
}
