//! An encoded answer whose rows stay in the store until they are sent. It takes 16 bytes for each row, whatever the
//! size of the values.

use std::collections::VecDeque;

use bytes::BufMut;
use lockstep_proto::etcdserverpb::response_op::Response as Op;
use lockstep_proto::etcdserverpb::{DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse};
use lockstep_proto::etcdserverpb::{ResponseHeader, TxnResponse};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

pub use super::rows::Rows;
use super::{Deferred, Response, kv, range};
use crate::mvcc::View;
use crate::mvcc::read::Error;
use crate::tunable::Tunable;

/// A chunk has at most this size, unless a single row is longer.
pub const CHUNK_BYTES: usize = 256 << 10;
pub(super) const CHUNK: Tunable = Tunable::new(CHUNK_BYTES, 40);

/// The numbers of fields in etcd's messages.
pub(super) const RANGE_KVS: u32 = 2;
const PUT_PREV_KV: u32 = 2;
const DELETE_PREV_KVS: u32 = 3;
const TXN_RESPONSES: u32 = 3;
const OP_RANGE: u32 = 1;
const OP_PUT: u32 = 2;
const OP_DELETE: u32 = 3;
const OP_TXN: u32 = 4;

/// An encoded answer that is produced in chunks.
pub trait ChunkSource {
    /// The rows that come next, unless other fields come before them.
    fn next_rows(&mut self) -> Option<&mut Rows>;

    /// Appends the next bytes until the chunk is full. Returns whether they were the last ones. `view` may be newer
    /// than the answer. After an error, a further call continues where this one has stopped.
    fn fill(&mut self, view: &View, chunk: &mut Vec<u8>) -> Result<bool, Error>;
}

#[derive(Default)]
pub struct Outline {
    parts: VecDeque<Part>,
    encoded_bytes: u64,
}

enum Part {
    Encoded(Vec<u8>),
    Rows(Box<Rows>),
}

/// See [`Deferred::reads`].
type Reads<'a, 'b> = &'b mut dyn FnMut() -> Option<(&'a View, &'a RangeRequest)>;

impl Outline {
    /// The answer to a range. `rest` has the fields beside the rows.
    pub fn of_range(view: &View, rows: Rows, rest: &RangeResponse) -> Result<Outline, Error> {
        let mut outline = Outline::default();
        outline.range_response(view, rows, rest)?;
        Ok(outline)
    }

    /// `complete` returns the answer's header for the one that it has.
    pub fn of_deferred(
        deferred: &Deferred,
        complete: impl Fn(Option<ResponseHeader>) -> Option<ResponseHeader>,
    ) -> Result<Outline, Error> {
        let (mut outline, reads) = (Outline::default(), &mut deferred.reads());
        match deferred.without_rows() {
            Response::Put(put) => {
                outline.write(&PutResponse { header: complete(put.header), ..put.clone() }, PUT_PREV_KV, reads)?;
            }
            Response::DeleteRange(delete) => {
                let delete = DeleteRangeResponse { header: complete(delete.header), ..delete.clone() };
                outline.write(&delete, DELETE_PREV_KVS, reads)?;
            }
            Response::Txn(txn) => outline.txn(complete(txn.header), txn, reads)?,
            other => unreachable!("no rows are deferred for {other:?}"),
        }
        Ok(outline)
    }

    /// The length of all chunks together.
    pub fn encoded_bytes(&self) -> u64 {
        self.encoded_bytes
    }

    pub fn memory_bytes(&self) -> usize {
        let bytes = |part: &Part| match part {
            Part::Encoded(bytes) => bytes.len(),
            Part::Rows(rows) => rows.memory_bytes(),
        };
        self.parts.iter().map(|part| size_of::<Part>() + bytes(part)).sum()
    }

    fn txn(&mut self, header: Option<ResponseHeader>, txn: &TxnResponse, reads: Reads<'_, '_>) -> Result<(), Error> {
        self.fields(&TxnResponse { header, succeeded: txn.succeeded, responses: Vec::new() });
        txn.responses.iter().try_for_each(|op| {
            self.nest(TXN_RESPONSES, |outline| match &op.response {
                Some(Op::ResponseRange(_)) => outline.nest(OP_RANGE, |inner| inner.range(reads)),
                Some(Op::ResponsePut(put)) => outline.nest(OP_PUT, |inner| inner.write(put, PUT_PREV_KV, reads)),
                Some(Op::ResponseDeleteRange(delete)) => {
                    outline.nest(OP_DELETE, |inner| inner.write(delete, DELETE_PREV_KVS, reads))
                }
                Some(Op::ResponseTxn(txn)) => outline.nest(OP_TXN, |inner| inner.txn(txn.header, txn, reads)),
                None => Ok(()),
            })
        })
    }

    fn range(&mut self, reads: Reads<'_, '_>) -> Result<(), Error> {
        let Some((view, request)) = reads() else { return Ok(()) };
        let range::Selection { revisions, more, count, rev } = range::select(view, request)?;
        let rest = RangeResponse { header: Some(kv::header(rev)), more, count, kvs: Vec::new() };
        self.range_response(view, Rows::of_range(request.clone(), revisions), &rest)
    }

    fn range_response(&mut self, view: &View, rows: Rows, rest: &RangeResponse) -> Result<(), Error> {
        self.fields(&RangeResponse { header: rest.header, ..Default::default() });
        self.rows(view, rows)?;
        self.fields(&RangeResponse { header: None, ..rest.clone() });
        Ok(())
    }

    /// Adds the answer to a put or deletion, whose last `field` has the previous values.
    fn write(&mut self, answer: &impl Message, field: u32, reads: Reads<'_, '_>) -> Result<(), Error> {
        self.fields(answer);
        let Some((view, request)) = reads() else { return Ok(()) };
        self.rows(view, Rows::of_range(request.clone(), range::select(view, request)?.revisions).in_field(field))
    }

    /// Puts all that `content` adds into a field.
    fn nest(&mut self, field: u32, content: impl FnOnce(&mut Outline) -> Result<(), Error>) -> Result<(), Error> {
        let (at, before, mut prefix) = (self.parts.len(), self.encoded_bytes, Vec::new());
        self.parts.push_back(Part::Encoded(Vec::new()));
        content(self)?;
        begin_field(field, self.encoded_bytes - before, &mut prefix);
        self.encoded_bytes += prefix.len() as u64;
        self.parts[at] = Part::Encoded(prefix);
        Ok(())
    }

    fn fields(&mut self, message: &impl Message) {
        let bytes = message.encode_to_vec();
        self.encoded_bytes += bytes.len() as u64;
        self.parts.push_back(Part::Encoded(bytes));
    }

    fn rows(&mut self, view: &View, rows: Rows) -> Result<(), Error> {
        self.encoded_bytes += rows.encoded_bytes(view)?;
        self.parts.push_back(Part::Rows(Box::new(rows)));
        Ok(())
    }
}

impl ChunkSource for Outline {
    fn next_rows(&mut self) -> Option<&mut Rows> {
        if let Part::Rows(rows) = self.parts.front_mut()? { Some(rows) } else { None }
    }

    fn fill(&mut self, view: &View, chunk: &mut Vec<u8>) -> Result<bool, Error> {
        while let Some(part) = self.parts.front_mut() {
            match part {
                Part::Encoded(_) if chunk.len() >= CHUNK.get() => return Ok(false),
                Part::Encoded(bytes) => chunk.extend_from_slice(bytes),
                Part::Rows(rows) => {
                    if !rows.read(view, 0, chunk)? {
                        return Ok(false);
                    }
                }
            }
            self.parts.pop_front();
        }
        Ok(true)
    }
}

/// Appends what precedes the `length` bytes of a field.
pub fn begin_field(field: u32, length: u64, out: &mut impl BufMut) {
    encode_key(field, WireType::LengthDelimited, out);
    encode_varint(length, out);
}
