//! What `undo`, `diff` and `make-mirror` share: a walk over two key ranges, with one page of each in memory, and the
//! batches in which their difference is written.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use lockstep_proto::mvccpb::KeyValue;

use crate::Failure;

/// A smaller request may pass.
pub(super) const TOO_LARGE: &[&str] = &["too many operations", "too large", "larger than max"];
pub(super) const COMPACTED: &[&str] = &["has been compacted"];
pub(super) const FUTURE: &[&str] = &["is a future revision"];
/// Half of etcd's default limit for a request.
pub(super) const WRITE_BYTES: usize = 768 << 10;

/// Some keys in order, and whether more may follow.
pub(super) type Page = (Vec<KeyValue>, bool);
/// A key without its prefix, and what each range has there.
pub(super) type Pair = (Bytes, Option<KeyValue>, Option<KeyValue>);

/// The keys of one range, in order.
pub(super) struct Keys<'a> {
    read: Box<dyn FnMut(Bytes) -> Result<Page, Failure> + 'a>,
    /// The next page begins with this key. `None` after the last page.
    from: Option<Bytes>,
    prefix_bytes: usize,
    page: std::iter::Peekable<std::vec::IntoIter<KeyValue>>,
}

impl<'a> Keys<'a> {
    /// `read` returns the page that begins at a key. The first `prefix_bytes` of each key are not compared.
    pub(super) fn new(from: Bytes, prefix_bytes: usize, read: impl FnMut(Bytes) -> Result<Page, Failure> + 'a) -> Self {
        Keys { read: Box::new(read), from: Some(from), prefix_bytes, page: Vec::new().into_iter().peekable() }
    }

    /// Takes the lowest key that either range has left.
    pub(super) fn next_with(&mut self, other: &mut Keys<'_>) -> Result<Option<Pair>, Failure> {
        let (ours, theirs) = (self.peek()?, other.peek()?);
        let Some(key) = ours.iter().chain(&theirs).min() else { return Ok(None) };
        let [is_ours, is_theirs] = [&ours, &theirs].map(|next| next.as_ref() == Some(key));
        Ok(Some((key.clone(), self.page.next_if(|_| is_ours), other.page.next_if(|_| is_theirs))))
    }

    fn peek(&mut self) -> Result<Option<Bytes>, Failure> {
        if self.page.peek().is_none()
            && let Some(key) = self.from.take()
        {
            let (page, has_more) = (self.read)(key)?;
            self.from = page.last().filter(|_| has_more).map(|last| [&last.key[..], b"\0"].concat().into());
            self.page = page.into_iter().peekable();
        }
        Ok(self.page.peek().map(|next| next.key.slice(self.prefix_bytes.min(next.key.len())..)))
    }
}

/// The operation after which `key` is as `wanted`.
pub(super) fn operation(key: &Bytes, wanted: Option<&KeyValue>) -> Request {
    match wanted {
        Some(wanted) => Request::RequestPut(put_of(wanted)),
        None => Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() }),
    }
}

pub(super) fn put_of(kv: &KeyValue) -> PutRequest {
    PutRequest { key: kv.key.clone(), value: kv.value.clone(), lease: kv.lease, ..Default::default() }
}

pub(super) fn says(failure: &Failure, texts: &[&str]) -> bool {
    failure.message.as_ref().is_some_and(|said| texts.iter().any(|text| said.contains(text)))
}
