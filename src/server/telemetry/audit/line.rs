//! One line of the audit log. It is written by hand, because that happens for every write.

use std::cell::RefCell;
use std::fmt::Write;

use lockstep_core::base64;
use lockstep_core::calendar;
use lockstep_core::member::apply::Response as Applied;
use lockstep_host::text::time;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::response_op::Response;
use lockstep_proto::etcdserverpb::{DeleteRangeRequest, TxnRequest, TxnResponse};

use super::Subject;
use crate::telemetry::Who;
use crate::telemetry::request_text::of_request;

/// How much of a request its line has.
#[derive(Clone, Copy)]
pub(super) struct Detail {
    /// A key, name or text is cut at this length, which includes its escapes.
    text_bytes: usize,
    /// Beyond this length of the line, keys are only counted.
    line_bytes: usize,
}

pub(super) const FULL: Detail = Detail { text_bytes: 8 << 10, line_bytes: usize::MAX };
pub(super) const BRIEF: Detail = Detail { text_bytes: 512, line_bytes: 2 << 10 };

pub(super) struct Line<'a> {
    out: &'a mut String,
    text_bytes: usize,
    /// The length of `out` from which keys are omitted.
    end: usize,
    omitted_keys: usize,
}

impl Line<'_> {
    pub(super) fn begin(out: &mut String, detail: Detail) -> Line<'_> {
        thread_local! {
            /// How the lines of one millisecond begin.
            static START: RefCell<(u64, String)> = RefCell::default();
        }
        let now_ms = time::unix_ms();
        START.with_borrow_mut(|(ms, start)| {
            if std::mem::replace(ms, now_ms) != now_ms || start.is_empty() {
                *start = format!(r#"{{"time":"{}.{:03}Z""#, calendar::of_unix(now_ms as i64 / 1_000), now_ms % 1_000);
            }
            out.push_str(start);
        });
        Line { text_bytes: detail.text_bytes, end: out.len().saturating_add(detail.line_bytes), omitted_keys: 0, out }
    }

    /// A line that counts missing lines.
    pub(super) fn count(mut self, field: &'static str, lines: u64) {
        self.raw(",\"").raw(field).raw("\":").number(lines as i64).raw("}\n");
    }

    pub(super) fn request(
        mut self,
        who: Who<'_>,
        method: &str,
        subject: &Subject,
        answer: Option<&Applied>,
        result: &str,
    ) {
        let answer =
            answer.map(|answer| if let Applied::Deferred(later) = answer { later.without_rows() } else { answer });
        let method = ["/etcdserverpb.", "/locksteppb."]
            .iter()
            .find_map(|package| method.strip_prefix(package))
            .unwrap_or(method);
        self.raw(r#","user":"#).text(who.user).raw(r#","address":"#).text(who.remote).raw(r#","method":"#).text(method);
        self.raw(if matches!(subject, Subject::Text(_) | Subject::Revoke { .. }) {
            r#","request":"#
        } else {
            r#","keys":["#
        });
        match (subject, answer) {
            (Subject::Text(text), _) => self.text(text),
            (Subject::Revoke { request, keys, omitted }, Some(_)) => {
                self.text(&of_request(request)).raw(r#","keys":["#).omitted_keys = *omitted;
                for key in keys {
                    self.delete(&DeleteRangeRequest { key: key.clone(), ..Default::default() }, None);
                }
                self.raw("]")
            }
            (Subject::Revoke { request, .. }, None) => self.text(&of_request(request)),
            (Subject::Put(key, lease), _) => self.put(key, *lease).raw("]"),
            (Subject::Delete(delete), Some(Applied::DeleteRange(done))) => {
                self.delete(delete, Some(done.deleted)).raw("]")
            }
            (Subject::Delete(delete), _) => self.delete(delete, None).raw("]"),
            (Subject::Txn(txn), Some(Applied::Txn(done))) => self.txn(txn, Some(done)).raw("]"),
            (Subject::Txn(txn), _) => self.txn(txn, None).raw("]"),
        };
        if let omitted @ 1.. = self.omitted_keys {
            self.raw(r#","omitted_keys":"#).number(omitted as i64);
        }
        let header = match answer {
            Some(Applied::Put(done)) => done.header,
            Some(Applied::DeleteRange(done)) => done.header,
            Some(Applied::Txn(done)) => done.header,
            Some(Applied::Compaction(done)) => done.header,
            Some(Applied::LeaseGrant(done)) => done.header,
            Some(Applied::LeaseRevoke(done)) => done.header,
            _ => None,
        };
        if let Some(header) = header {
            self.raw(r#","revision":"#).number(header.revision);
        }
        self.raw(r#","result":"#).text(result).raw("}\n");
    }

    /// The writes of the branch that was taken. Without an answer, those of both.
    fn txn(&mut self, txn: &TxnRequest, answer: Option<&TxnResponse>) -> &mut Self {
        let branches = [(true, &txn.success), (false, &txn.failure)].into_iter();
        let taken = branches.filter(|(succeeded, _)| answer.is_none_or(|answer| answer.succeeded == *succeeded));
        for (at, op) in taken.flat_map(|(_, ops)| ops).enumerate() {
            match (&op.request, answer.and_then(|answer| answer.responses.get(at)?.response.as_ref())) {
                (Some(Request::RequestPut(put)), _) => self.put(&put.key, put.lease),
                (Some(Request::RequestDeleteRange(delete)), Some(Response::ResponseDeleteRange(done))) => {
                    self.delete(delete, Some(done.deleted))
                }
                (Some(Request::RequestDeleteRange(delete)), _) => self.delete(delete, None),
                (Some(Request::RequestTxn(nested)), Some(Response::ResponseTxn(done))) => self.txn(nested, Some(done)),
                (Some(Request::RequestTxn(nested)), _) => self.txn(nested, None),
                (Some(Request::RequestRange(_)) | None, _) => continue,
            };
        }
        self
    }

    /// The lease is a string, because many readers of JSON round large numbers.
    fn put(&mut self, key: &[u8], lease: i64) -> &mut Self {
        if self.omits_key() {
            return self;
        }
        self.op("put", key);
        if lease != 0 {
            self.raw(r#","lease":""#).number(lease).raw("\"");
        }
        self.raw("}")
    }

    fn delete(&mut self, delete: &DeleteRangeRequest, deleted: Option<i64>) -> &mut Self {
        if self.omits_key() {
            return self;
        }
        self.op("delete", &delete.key);
        if !delete.range_end.is_empty() {
            self.key("end", &delete.range_end);
        }
        if let Some(deleted) = deleted {
            self.raw(r#","deleted":"#).number(deleted);
        }
        self.raw("}")
    }

    fn omits_key(&mut self) -> bool {
        let is_full = self.out.len() >= self.end;
        self.omitted_keys += usize::from(is_full);
        is_full
    }

    fn op(&mut self, name: &'static str, key: &[u8]) -> &mut Self {
        self.raw(if self.out.ends_with('[') { r#"{"op":""# } else { r#",{"op":""# }).raw(name).raw("\"").key("key", key)
    }

    fn key(&mut self, field: &'static str, key: &[u8]) -> &mut Self {
        self.raw(",\"").raw(field);
        let shown = &key[..key.len().min(self.text_bytes)];
        match str::from_utf8(key) {
            Ok(text) => self.raw("\":").text(text),
            Err(_) => self.raw("_base64\":").text(&base64::encode(shown)),
        }
    }

    /// Escapes more than JSON requires: also what a terminal obeys, and what changes the direction of a line.
    fn text(&mut self, text: &str) -> &mut Self {
        let mut shown = &text[..text.floor_char_boundary(self.text_bytes)];
        self.out.push('"');
        if shown.bytes().fold(true, |is_plain, byte| is_plain & matches!(byte, b' ' | b'!' | b'#'..=b'[' | b']'..=b'~'))
        {
            self.out.push_str(shown);
        } else {
            let end = self.out.len() + self.text_bytes;
            for (at, c) in shown.char_indices() {
                if self.out.len() >= end {
                    shown = &shown[..at];
                    break;
                }
                match c {
                    '"' | '\\' => self.out.extend(['\\', c]),
                    '\0'..' '
                    | '\x7f'..'\u{a0}'
                    | '\u{61c}'
                    | '\u{200e}'
                    | '\u{200f}'
                    | '\u{2028}'..='\u{202e}'
                    | '\u{2066}'..='\u{2069}' => {
                        _ = write!(self.out, "\\u{:04x}", c as u32);
                    }
                    _ => self.out.push(c),
                }
            }
        }
        self.raw(if shown.len() < text.len() { "…\"" } else { "\"" })
    }

    fn number(&mut self, number: i64) -> &mut Self {
        self.out.push_str(itoa::Buffer::new().format(number));
        self
    }

    #[inline]
    fn raw(&mut self, json: &'static str) -> &mut Self {
        self.out.push_str(json);
        self
    }
}
