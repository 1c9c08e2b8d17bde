//! Who causes the load, and what takes the space: that part of the report, and of the page.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_core::member::watch::StreamId;
use lockstep_core::mvcc::folders::{self, Folder};
use lockstep_host::golang::{human_bytes, printable};
use lockstep_host::report::{CallersReport, LoadReport, SizeReport, SlowWatcher, TenantReport};
use lockstep_host::text::amount::{leading, show_bytes};
use parking_lot::Mutex;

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
/// A watcher is slow if it was behind at each look for so long.
const SLOW: Duration = Duration::from_secs(15);

/// The watch streams that were behind at the last look, and since when.
#[derive(Default)]
pub(super) struct Laggards(Mutex<HashMap<(usize, StreamId), Instant>>);

#[derive(Default)]
pub(super) struct Largest {
    /// The result, and until when it is used.
    found: Mutex<(Vec<Folder>, Option<Instant>)>,
    search: Arc<tokio::sync::Mutex<()>>,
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

impl Laggards {
    /// Must also be called at regular times.
    pub(super) fn look(&self, node: &Node) -> Vec<SlowWatcher> {
        let (mut known, now, mut slow) = (self.0.lock(), Instant::now(), HashMap::<String, SlowWatcher>::new());
        let before = std::mem::take(&mut *known);
        if node.watch_totals().totals.behind == 0 {
            return Vec::new();
        }
        node.for_each_watch_stream(|id, who, totals| {
            let Some(since) = (totals.behind > 0).then(|| before.get(&id).copied().unwrap_or(now)) else { return };
            known.insert(id, since);
            if now - since >= SLOW {
                let watcher = slow.entry(who.remote.to_owned()).or_insert_with(|| SlowWatcher {
                    user: printable(who.user.as_bytes()),
                    address: who.remote.to_owned(),
                    watches: 0,
                    unread_bytes: 0,
                    behind_ms: 0,
                });
                watcher.watches += totals.behind as u64;
                watcher.unread_bytes += totals.queued_bytes as u64;
                watcher.behind_ms = watcher.behind_ms.max((now - since).as_millis() as u64);
            }
        });
        let mut slow = Vec::from_iter(slow.into_values());
        slow.sort_unstable_by(|a, b| (b.unread_bytes, &a.address).cmp(&(a.unread_bytes, &b.address)));
        slow.truncate(MOST);
        slow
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

pub(super) fn report(node: &Node, largest: &Largest, laggards: &Laggards) -> CallersReport {
    let (covered_ms, tables) = node.telemetry.load.heaviest(|add| {
        node.for_each_watch_stream(|_, who, totals| {
            add(
                who,
                Load { watches: totals.watchers as u64, unread_bytes: totals.queued_bytes as u64, ..Load::default() },
            );
        });
    });
    let row = |(name, load): &(Box<[u8]>, Load)| LoadReport {
        name: printable(name),
        resource: folders::resource(name),
        load: *load,
    };
    let [users, addresses, prefixes] = tables.map(|rows| rows.iter().map(row).collect());
    let size =
        |&Folder { ref prefix, keys, bytes, history_revisions, history_bytes, total_bytes }: &Folder| SizeReport {
            name: printable(prefix),
            resource: folders::resource(prefix),
            keys,
            bytes,
            history_revisions,
            history_bytes,
            total_bytes,
        };
    let largest = largest.found.lock().0.iter().map(size).collect();
    let mut tenants: Vec<_> = node.fairness.tenants().all().cloned().collect();
    tenants
        .sort_by_cached_key(|tenant| Reverse(((tenant.fill() * 10.0) as u64, tenant.refused(), tenant.used().bytes)));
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
    CallersReport {
        covered_ms,
        users,
        addresses,
        prefixes,
        largest,
        tenants: tenants.collect(),
        slow_watchers: laggards.look(node),
    }
}

pub(super) fn draw(callers: &CallersReport, html: &mut Html) {
    html.raw("<section><h2>Load on this member</h2><p class=\"dim\">");
    html.raw(if callers.addresses.is_empty() && callers.prefixes.is_empty() {
        "No requests in the last "
    } else {
        "The heaviest of the last "
    });
    html.text(span(callers.covered_ms)).raw("</p>");
    for (title, rows) in [("User", &callers.users), ("Address", &callers.addresses), ("Prefix", &callers.prefixes)] {
        let shown =
            leading(rows, SHOWN, |row| row.load.measures()).map(|row| (&row.name, &row.resource, row.load.cells(ms)));
        table(html, title, ["Requests", "Bytes", "Written", "Time", "Watch events", "Watches", "Unread"], shown);
    }
    html.raw("</section>");
    if !callers.largest.is_empty() {
        let rows = callers.largest.iter().map(|row| {
            (
                &row.name,
                &row.resource,
                [
                    row.keys.to_string(),
                    human_bytes(row.bytes),
                    human_bytes(row.history_bytes),
                    human_bytes(row.total_bytes),
                ],
            )
        });
        table(html.raw("<section><h2>Largest prefixes</h2>"), "Prefix", ["Keys", "Bytes", "History", "Total"], rows);
        html.raw("</section>");
    }
    if !callers.tenants.is_empty() {
        let of = |used: String, most: u64, show: fn(u64) -> String| {
            if most == 0 { used } else { format!("{used} of {}", show(most)) }
        };
        let rows = callers.tenants.iter().map(|row| {
            let keys = of(row.keys.to_string(), row.max_keys, |keys| keys.to_string());
            let bytes = of(human_bytes(row.bytes), row.max_bytes, show_bytes);
            (&row.name, &None, [keys, bytes, row.watches.to_string(), row.refused.to_string()])
        });
        table(html.raw("<section><h2>Fullest tenants</h2>"), "Tenant", ["Keys", "Bytes", "Watches", "Refused"], rows);
        html.raw("</section>");
    }
}
