//! `get --decode`: prints Kubernetes' objects as the JSON that `kubectl apply` reads.
//!
//! One key gives its object, and a range gives a `List`, which is printed while it is read. What cannot be shown in
//! full is named on standard error, and makes the command fail.

use std::collections::BTreeSet;

use lockstep_core::member::apply::range::range;
use lockstep_proto::etcdserverpb::RangeRequest;
use lockstep_proto::mvccpb::KeyValue;
use serde_json::Value;

use super::get::{is_whole_list, stored_pages};
use super::snapshot::failed;
use super::undo::reader::{Reader, SOURCE};
use super::undo::shown;
use crate::client::Client;
use crate::flags::{Flag, Kind, flag};
use crate::kubernetes::manifest::{SecretData, manifest};
use crate::kubernetes::value::StoredValue;
use crate::printer::Format;
use crate::{Context, Failure, code, emit_live, say_error};

pub(super) const FLAG: Flag =
    flag("decode", Kind::Bool, "false", "print Kubernetes' objects as JSON for kubectl; a list hides Secrets' data");

/// Pages from a cluster grow up to these limits. etcd counts the rest of the range for each one.
const PAGE_BYTES: usize = 16 << 20;
const PAGE_KEYS: usize = 10_000;
const FIRST_PAGE_KEYS: i64 = 100;
const OUTPUT_BYTES: usize = 64 << 10;
const LIST_START: &str = r#"{"apiVersion":"v1","kind":"List","items":["#;

#[derive(Default)]
struct ObjectPrinter {
    is_list: bool,
    printed: u64,
    /// The keys that are missing from the output, or have unknown parts.
    incomplete: u64,
    /// The unknown kinds and fields that have been named.
    unknown: BTreeSet<String>,
}

pub(super) fn run(context: &mut Context, request: RangeRequest) -> Result<(), Failure> {
    let reader = Reader::open(context, SOURCE.name)?;
    let has_format = !matches!(context.printer.format, Format::Simple | Format::Json) || context.printer.hex;
    if has_format || request.keys_only || request.count_only {
        let text = "--decode prints JSON: give no --keys-only, --count-only, --hex or other --write-out";
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    let mut printer = ObjectPrinter { is_list: !request.range_end.is_empty(), ..ObjectPrinter::default() };
    match reader {
        Reader::Cluster(client) => in_cluster(&client, request.clone(), &mut printer)?,
        Reader::Stored(stored) => stored.read(request.revision, |view| {
            let mut print =
                |page: &RangeRequest| range(view, page).map(|page| printer.print(&page.kvs)).map_err(failed);
            if is_whole_list(&request) {
                stored_pages(view, &request).try_for_each(|it| print(&it?))
            } else {
                print(&request)
            }
        })?,
    }
    if printer.is_list {
        emit_live(if printer.printed == 0 { LIST_START.as_bytes() } else { b"" });
        emit_live(b"\n]}\n");
    }
    match printer {
        ObjectPrinter { incomplete: count @ 1.., .. } => {
            Err(failed(format!("keys that are not decoded in full: {count}")))
        }
        ObjectPrinter { printed: 0, is_list: false, .. } => {
            Err(failed(format!("there is no key {}", shown(&request.key))))
        }
        _ => Ok(()),
    }
}

fn in_cluster(client: &Client, mut request: RangeRequest, printer: &mut ObjectPrinter) -> Result<(), Failure> {
    let is_paged = is_whole_list(&request);
    request.limit = if is_paged { FIRST_PAGE_KEYS } else { request.limit };
    loop {
        let page = client.range(request.clone())?;
        printer.print(&page.kvs);
        let Some(last) = page.kvs.last().filter(|_| is_paged && page.more) else { return Ok(()) };
        let average = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum::<usize>() / page.kvs.len();
        request.key = [&last.key[..], b"\0"].concat().into();
        request.limit = (PAGE_BYTES / average.max(1)).clamp(1, PAGE_KEYS.min(2 * page.kvs.len())) as i64;
        if request.revision == 0 {
            request.revision = page.header.unwrap_or_default().revision;
        }
    }
}

impl ObjectPrinter {
    fn print(&mut self, page: &[KeyValue]) {
        let secrets = if self.is_list { SecretData::Hidden } else { SecretData::Shown };
        let mut text = Vec::new();
        for KeyValue { key, value, .. } in page {
            let stored = StoredValue::of(value, true);
            let decoded = stored.object().ok_or_else(|| stored.summary());
            let json = match decoded.and_then(|object| manifest(object, secrets).map_err(str::to_owned)) {
                Ok(json) => json,
                Err(form) => {
                    say_error(&format!("{} is left out: it is {form}.", shown(key)));
                    self.incomplete += 1;
                    continue;
                }
            };
            self.incomplete += u64::from(!json.unknown.is_empty());
            for what in json.unknown.into_iter().filter(|what| self.unknown.insert(what.clone())) {
                let what = shown(what.as_bytes());
                say_error(&format!("In {}, {what} is unknown to this release: see unknownField.", shown(key)));
            }
            if self.is_list {
                text.extend_from_slice(if self.printed == 0 { LIST_START.as_bytes() } else { b"," });
                text.push(b'\n');
                text.extend_from_slice(&json.text);
            } else {
                // JSON that is too deep to be indented is printed as it is.
                let indented = serde_json::from_slice::<Value>(&json.text).map(|tree| format!("{tree:#}").into_bytes());
                text = indented.unwrap_or_else(|_| json.text.to_vec());
                text.push(b'\n');
            }
            self.printed += 1;
            if text.len() >= OUTPUT_BYTES {
                emit_live(&text);
                text.clear();
            }
        }
        emit_live(&text);
    }
}
