//! The requests among which the search chooses, and the data that they work on.

use crate::client::{self, frame};
use crate::load::step;
use bytes::Bytes;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::*;
use std::cell::Cell;
use std::fmt;

/// The last number just fits into `--max-request-bytes`.
const COUNTS: [usize; 5] = [1, 16, 120, 1_000, 24_000];
const LARGE_KEYS: usize = 60;

/// A prefix. All of its keys have one lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Area {
    Small,
    Large,
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Compare(CompareTarget),
    List,
    Count,
    Sort(SortTarget),
    Put,
    KeepValue,
    Delete,
    DeleteAndReturn,
    Revoke,
    ListLease,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Shape {
    pub op: Op,
    pub area: Area,
    count: usize,
    /// Each operation has its own part of the area, instead of all of it.
    is_split: bool,
    /// A watcher gets the events, with the previous values.
    pub is_watched: bool,
}

impl Area {
    pub const ALL: [Area; 3] = [Area::Small, Area::Large, Area::Deleted];

    pub fn key(self, nth: usize) -> Bytes {
        format!("/{}/{nth:08}", self as u8).into()
    }

    pub fn lease(self) -> i64 {
        self as i64 + 1
    }

    /// The number of keys, and the size of each value.
    pub fn size(self, keys: usize) -> (usize, usize) {
        if self == Area::Large { (LARGE_KEYS, 1 << 20) } else { (keys, 256) }
    }
}

impl Op {
    const ALL: [Op; 13] = [
        Op::Compare(CompareTarget::Mod),
        Op::Compare(CompareTarget::Lease),
        Op::Compare(CompareTarget::Value),
        Op::List,
        Op::Count,
        Op::Sort(SortTarget::Mod),
        Op::Sort(SortTarget::Value),
        Op::Put,
        Op::KeepValue,
        Op::Delete,
        Op::DeleteAndReturn,
        Op::Revoke,
        Op::ListLease,
    ];

    pub fn writes(self) -> bool {
        matches!(self, Op::Put | Op::KeepValue | Op::Delete | Op::DeleteAndReturn | Op::Revoke)
    }
}

impl Shape {
    /// Each operation on each area, once and as often as possible.
    pub fn extremes() -> impl Iterator<Item = Shape> {
        let pairs = Op::ALL.into_iter().flat_map(|op| Area::ALL.map(|area| (op, area)));
        let shape = |op, area, count| Shape { op, area, count, is_split: false, is_watched: false }.plain();
        pairs.flat_map(move |(op, area)| [COUNTS[0], COUNTS[COUNTS.len() - 1]].map(|count| shape(op, area, count)))
    }

    /// Changes one property.
    pub fn varied(self, random: &Cell<u64>) -> Shape {
        let below = |end: usize| (step(random) >> 32) as usize % end;
        let varied = match below(5) {
            0 => Shape { op: Op::ALL[below(Op::ALL.len())], ..self },
            1 => Shape { area: Area::ALL[below(Area::ALL.len())], ..self },
            2 => Shape { count: COUNTS[below(COUNTS.len())], ..self },
            3 => Shape { is_split: !self.is_split, ..self },
            _ => Shape { is_watched: !self.is_watched, ..self },
        };
        varied.plain()
    }

    /// The method and the message. At `revision`, the deleted keys still existed.
    pub fn request(self, keys: usize, revision: i64) -> (&'static str, Bytes) {
        let id = self.area.lease();
        let (path, message) = match self.op {
            Op::Revoke => (client::REVOKE, frame(&LeaseRevokeRequest { id })),
            Op::ListLease => ("/etcdserverpb.Lease/LeaseTimeToLive", frame(&LeaseTimeToLiveRequest { id, keys: true })),
            _ => {
                let mut ops = Vec::from_iter((0..self.count).map(|nth| self.operation(nth, keys, revision)));
                // The put makes it a log entry.
                ops.push(Request::RequestPut(PutRequest { key: "/entry".into(), ..Default::default() }));
                (client::TXN, frame(&nested(ops)))
            }
        };
        (path, message.freeze())
    }

    fn operation(self, nth: usize, keys: usize, revision: i64) -> Request {
        let (keys, lease) = (self.area.size(keys).0, self.area.lease());
        let part = if self.is_split { [nth, nth + 1].map(|at| at * keys / self.count) } else { [0, keys] };
        let [key, range_end] = part.map(|at| self.area.key(at));
        let revision = if self.area == Area::Deleted { revision } else { 0 };
        let list = RangeRequest { key: key.clone(), range_end: range_end.clone(), revision, ..Default::default() };
        match self.op {
            Op::Compare(target) => {
                let (result, target_union) = (CompareResult::NotEqual.into(), Some(TargetUnion::ModRevision(0)));
                let compare = vec![Compare { key, range_end, target: target.into(), result, target_union }];
                Request::RequestTxn(TxnRequest { compare, ..Default::default() })
            }
            Op::List => Request::RequestRange(list),
            Op::Count => Request::RequestRange(RangeRequest { count_only: true, ..list }),
            Op::Sort(target) => {
                let (sort_order, sort_target) = (SortOrder::Descend.into(), target.into());
                Request::RequestRange(RangeRequest { limit: 1, sort_order, sort_target, ..list })
            }
            Op::Put | Op::KeepValue => {
                let (key, ignore_value) = (self.area.key(nth), self.op == Op::KeepValue && nth < keys);
                Request::RequestPut(PutRequest { key, lease, ignore_value, ..Default::default() })
            }
            _ => Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: self.op != Op::Delete }),
        }
    }

    /// Without the properties that make no difference.
    fn plain(self) -> Shape {
        let count = if matches!(self.op, Op::Revoke | Op::ListLease) { 1 } else { self.count };
        let is_split = self.is_split && count > 1 && !matches!(self.op, Op::Put | Op::KeepValue);
        Shape { count, is_split, is_watched: self.is_watched && self.op.writes(), ..self }
    }
}

/// A txn with all of these operations, within the default `--max-txn-ops`.
pub fn nested(ops: Vec<Request>) -> TxnRequest {
    const WIDTH: usize = 40;
    if ops.len() > WIDTH {
        return nested(ops.chunks(WIDTH).map(|part| Request::RequestTxn(nested(part.to_vec()))).collect());
    }
    TxnRequest { success: ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect(), ..Default::default() }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let area = ["small values", "values of 1 MiB", "deleted keys"][self.area as usize];
        let (split, watched) =
            (if self.is_split { "parts of " } else { "" }, if self.is_watched { ", watched" } else { "" });
        write!(f, "{} × {:?} on {split}the {area}{watched}", self.count, self.op)
    }
}
