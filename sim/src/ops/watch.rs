//! Watches, as a client library offers them. Each watcher has a number. A watcher outlives its stream: the client
//! can resume the watcher on another stream. In a scenario, the line of each operation also names the client and
//! the member, as in `client 1 at 2 watch 5 hot0`.
//!
//! ```text
//! watch 5 hot0                               watches one key, from now on
//! watch 5 hot to hou from 17                 watches a range; revision 17 may be old, future or compacted
//! watch 5 hot to \0                          watches this key and all keys after it
//! watch 5 hot0 prev no-put no-delete notify fragment
//!                                            sets prev_kv, filters, progress_notify and fragment in the request
//! watch 5 hot0 slow 50ms                     the client takes 50 ms to read each response on the stream
//! watch 6 cas0 beside 5                      creates watcher 6 on the stream of watcher 5
//! resume 5                                   opens a new stream at the member that the line names, and moves all
//!                                            watchers of the old stream to it
//! cancel 5                                   cancels watcher 5
//! progress 5                                 requests a progress notification on the stream of watcher 5
//! ```
//!
//! The order of the options is `prev`, `no-put`, `no-delete`, `notify`, `fragment`, `slow` and `beside`.

use std::fmt;

use lockstep_proto::etcdserverpb::WatchResponse;
use lockstep_proto::etcdserverpb::watch_create_request::FilterType;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::{WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest};

use crate::words::{Words, print_time};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WatchOp {
    Create { watcher: u64, spec: WatchSpec, beside: Option<u64>, slow_us: u64 },
    Resume { watcher: u64 },
    Cancel { watcher: u64 },
    Progress { watcher: u64 },
}

/// The keys and events that a watcher requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WatchSpec {
    pub key: String,
    pub end: Option<String>,
    /// The first revision to watch; 0: from now on.
    pub from: i64,
    pub prev_kv: bool,
    pub no_put: bool,
    pub no_delete: bool,
    pub notify: bool,
    pub fragment: bool,
}

impl WatchSpec {
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        match &self.end {
            None => key == self.key.as_bytes(),
            Some(end) => self.key.as_bytes() <= key && (end == ALL || key < end.as_bytes()),
        }
    }

    /// The request that creates this watcher on a stream. The watcher receives events from revision `from` on. This
    /// is not always `self.from`: a resumed watcher continues after the events that it has received.
    pub fn request(&self, watcher: u64, from: i64) -> WatchRequest {
        let filters = [(self.no_put, FilterType::Noput), (self.no_delete, FilterType::Nodelete)];
        let create = WatchCreateRequest {
            key: self.key.clone().into_bytes(),
            range_end: self.end.clone().unwrap_or_default().into_bytes(),
            start_revision: from,
            progress_notify: self.notify,
            filters: filters.iter().filter(|(on, _)| *on).map(|(_, filter)| *filter as i32).collect(),
            prev_kv: self.prev_kv,
            watch_id: watcher as i64,
            fragment: self.fragment,
        };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    }
}

pub(crate) fn cancel(watcher: u64) -> WatchRequest {
    let cancel = WatchCancelRequest { watch_id: watcher as i64 };
    WatchRequest { request_union: Some(RequestUnion::CancelRequest(cancel)) }
}

pub fn progress() -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) }
}

impl WatchOp {
    pub fn watcher(&self) -> u64 {
        match self {
            WatchOp::Create { watcher, .. }
            | WatchOp::Resume { watcher }
            | WatchOp::Cancel { watcher }
            | WatchOp::Progress { watcher } => *watcher,
        }
    }

    pub fn parse(verb: &str, words: &mut Words) -> Result<Option<WatchOp>, String> {
        if !matches!(verb, "watch" | "resume" | "cancel" | "progress") {
            return Ok(None);
        }
        let watcher = words.number("a watcher")?;
        // The number is also the watch id in the create request. So it must not be 0, with which the member would
        // choose the id, and it must fit into a signed field.
        if !(1..=u64::from(u32::MAX)).contains(&watcher) {
            return Err(format!("watchers have numbers from 1 to {}", u32::MAX));
        }
        Ok(Some(match verb {
            "resume" => WatchOp::Resume { watcher },
            "cancel" => WatchOp::Cancel { watcher },
            "progress" => WatchOp::Progress { watcher },
            _ => create(watcher, words)?,
        }))
    }
}

fn create(watcher: u64, words: &mut Words) -> Result<WatchOp, String> {
    let mut spec = WatchSpec { key: super::lock::word(words, "a key")?, ..WatchSpec::default() };
    if words.take("to") {
        spec.end = Some(range_end(&spec.key, words)?);
    }
    if words.take("from") {
        let from = words.number("a revision")?;
        spec.from = i64::try_from(from).map_err(|_| format!("{from} is not a revision"))?;
    }
    spec.prev_kv = words.take("prev");
    spec.no_put = words.take("no-put");
    spec.no_delete = words.take("no-delete");
    spec.notify = words.take("notify");
    spec.fragment = words.take("fragment");
    let slow_us = if words.take("slow") { words.time_us("slow")? } else { 0 };
    let beside = if words.take("beside") { Some(words.number("a watcher")?) } else { None };
    Ok(WatchOp::Create { watcher, spec, beside, slow_us: slow_us.min(60_000_000) })
}

impl fmt::Display for WatchOp {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WatchOp::Create { watcher, spec, beside, slow_us } => {
                write!(out, "watch {watcher} {spec}")?;
                if *slow_us > 0 {
                    write!(out, " slow {}", print_time(*slow_us))?;
                }
                beside.map_or(Ok(()), |beside| write!(out, " beside {beside}"))
            }
            WatchOp::Resume { watcher } => write!(out, "resume {watcher}"),
            WatchOp::Cancel { watcher } => write!(out, "cancel {watcher}"),
            WatchOp::Progress { watcher } => write!(out, "progress {watcher}"),
        }
    }
}

impl fmt::Display for WatchSpec {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.key)?;
        if let Some(end) = &self.end {
            write!(out, " to {}", print_end(end))?;
        }
        if self.from != 0 {
            write!(out, " from {}", self.from)?;
        }
        let flags = [
            (self.prev_kv, "prev"),
            (self.no_put, "no-put"),
            (self.no_delete, "no-delete"),
            (self.notify, "notify"),
            (self.fragment, "fragment"),
        ];
        flags.iter().filter(|(on, _)| *on).try_for_each(|(_, word)| write!(out, " {word}"))
    }
}

/// The end of a range that contains all keys from its first key on.
pub const ALL: &str = "\0";
/// How [`ALL`] is written in a scenario.
const ALL_WORD: &str = "\\0";

/// Parses the end of a range that begins with `key`.
pub(super) fn range_end(key: &str, words: &mut Words) -> Result<String, String> {
    match super::lock::word(words, "the end of the range")? {
        word if word == ALL_WORD => Ok(ALL.to_owned()),
        end if *end <= *key => Err("a range ends behind its first key".into()),
        end => Ok(end),
    }
}

pub(super) fn print_end(end: &str) -> &str {
    if end == ALL { ALL_WORD } else { end }
}

/// What a response on a watch stream says.
#[derive(Debug)]
pub(crate) enum Heard {
    Created,
    Refused(String),
    Events,
    Progress,
    Compacted(i64),
    Canceled,
    /// The member cannot read the events.
    Lost(String),
}

impl Heard {
    pub(crate) fn of(response: &WatchResponse) -> Heard {
        match response {
            WatchResponse { created: true, canceled: true, cancel_reason, .. } => Heard::Refused(cancel_reason.clone()),
            WatchResponse { created: true, .. } => Heard::Created,
            WatchResponse { cancel_reason, .. } if !cancel_reason.is_empty() => Heard::Lost(cancel_reason.clone()),
            WatchResponse { compact_revision: at @ 1.., .. } => Heard::Compacted(*at),
            WatchResponse { canceled: true, .. } => Heard::Canceled,
            WatchResponse { events, .. } if events.is_empty() => Heard::Progress,
            _ => Heard::Events,
        }
    }
}
