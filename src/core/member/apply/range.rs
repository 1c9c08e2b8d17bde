//! Implements etcd's `Range` on any [`Read`]er: reads keys from the store, then filters, sorts and truncates them.
//!
//! All functions here are pure: the caller chooses the view, and completes the response header with the cluster id,
//! the member id and the term. The following details are as in etcd 3.7, because clients depend on them:
//!
//! * If the request has a revision filter, or a sort order other than ascending by key, all keys in the range are
//!   read, and the limit is applied at the end. Otherwise only as many keys are read as the limit requires.
//! * A request with a sort target but no sort order is sorted ascending. But if it has a limit of n, only the first
//!   n + 1 keys in key order are read. These are sorted, and the answer contains the first n of them.
//! * `count` is the number of all keys in the range, whatever the limit and the filters.
//!
//! With `keys_only`, each key has its lease, as up to etcd 3.6. Vitess recognises a held lock by that.
//!
//! Rows that compare equal stay in key order. etcd does not promise this order, because Go's sort is stable only
//! for short lists.

use std::cmp::Ordering;

use bytes::Bytes;
use lockstep_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use lockstep_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;

use crate::mvcc::read::{Error, RangeOptions, Read, Revision};
use crate::mvcc::{Header, View, decode_row, fields_of, without_value};
use crate::tunable::Tunable;

/// A sort by value holds at most so many bytes of the values, and 16 for each row.
pub const SORTED_VALUES_BYTES: usize = 128 << 20;
const SORTED_VALUES: Tunable = Tunable::new(SORTED_VALUES_BYTES, 32);
/// A key of one byte, its revisions and its version.
const LEAST_ROW_BYTES: usize = 9;

/// Answers a range request. In the response header, only the revision is set: the newest revision of the reader.
pub fn range<R: Read + ?Sized>(reader: &R, req: &RangeRequest) -> Result<RangeResponse, Error> {
    let options =
        RangeOptions { limit: store_limit(req), rev: req.revision, count_only: req.count_only, keys_only: false };
    let needs_values = !req.keys_only || is_sorted_by_value(req);
    let read = |key: &[u8], end: &[u8]| match needs_values {
        true => reader.range(key, end, options),
        false => reader.heads(key, end, options),
    };
    // The index can choose among the keys, and each row is then read when it is needed. That is faster for the queue of
    // a lock. And the filters or the limit may leave a damaged row out.
    let chooses_few = !is_sorted_by_value(req)
        && options.limit == 0
        && (limit(req).is_some() || needs_values && has_revision_filter(req));
    let (mut found, lacks_rows) = match (!chooses_few).then(|| read(&req.key, &req.range_end)) {
        None | Some(Err(Error::Storage(_))) => {
            (reader.range(&req.key, &req.range_end, RangeOptions { keys_only: true, ..options })?, true)
        }
        Some(found) => (found?, false),
    };
    let complete = |kv: &mut KeyValue| {
        read(&kv.key, b"").map(|mut one| *kv = one.kvs.pop().expect("the reader has just found it"))
    };

    if has_revision_filter(req) {
        found.kvs.retain(|kv| passes(req, kv));
    }
    if lacks_rows && is_sorted_by_value(req) {
        found.kvs.iter_mut().try_for_each(complete)?;
    }
    sort(req, &mut found.kvs);

    let limit = limit(req);
    let more = limit.is_some_and(|limit| found.kvs.len() > limit);
    if let Some(limit) = limit {
        found.kvs.truncate(limit);
    }
    if lacks_rows && !is_sorted_by_value(req) {
        found.kvs.iter_mut().try_for_each(complete)?;
    }
    if req.keys_only {
        for kv in &mut found.kvs {
            kv.value = Bytes::new();
        }
    }
    Ok(RangeResponse {
        header: Some(ResponseHeader { revision: found.rev, ..Default::default() }),
        kvs: found.kvs,
        more,
        count: found.count,
    })
}

/// The revisions of the rows that answer a range request. The caller reads the rows one at a time, because the
/// whole answer may be too large to hold in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// One revision for each row of the answer, in the order of the answer and truncated to the limit.
    pub revisions: Vec<Revision>,
    pub more: bool,
    pub count: i64,
    /// The newest revision of the view.
    pub rev: i64,
}

/// Finds the rows that [`range`] would return for this request.
pub fn select(view: &View, req: &RangeRequest) -> Result<Selection, Error> {
    let want = if req.count_only { 0 } else { rows_wanted(req) };
    let (mut revisions, count) = view.locate(&req.key, &req.range_end, req.revision, want)?;
    let is_descending = req.sort_order == SortOrder::Descend as i32;
    match SortTarget::try_from(req.sort_target) {
        Ok(SortTarget::Key) if !has_revision_filter(req) => {
            if is_descending {
                revisions.reverse();
            }
        }
        _ => revisions = filtered_and_sorted(view, req, revisions)?,
    }
    let limit = limit(req);
    let more = limit.is_some_and(|limit| revisions.len() > limit);
    if let Some(limit) = limit {
        revisions.truncate(limit);
    }
    Ok(Selection { revisions, more, count: count as i64, rev: view.rev() })
}

/// Answers a range request, or returns `None` if the rows of the answer take more than `limit_bytes`.
pub fn short(view: &View, req: &RangeRequest, limit_bytes: usize) -> Result<Option<RangeResponse>, Error> {
    let Selection { revisions, more, count, rev } = select(view, req)?;
    let header = Some(ResponseHeader { revision: rev, ..Default::default() });
    if let ([one], false) = (&revisions[..], req.keys_only) {
        let kv = view.row_within(*one, limit_bytes)?.map(|row| decode_row(*one, row)).transpose()?;
        return Ok(kv.map(|kv| RangeResponse { header, kvs: vec![kv], more, count }));
    }
    if revisions.len() > limit_bytes / LEAST_ROW_BYTES {
        return Ok(None);
    }
    let (mut kvs, mut bytes) = (vec![KeyValue::default(); revisions.len()], 0);
    each_placed(view, req, &revisions, |at, row| {
        bytes += row.len();
        if bytes <= limit_bytes {
            kvs[at] = decode_row(revisions[at], Bytes::copy_from_slice(row))?;
        }
        Ok(bytes <= limit_bytes)
    })?;
    Ok((bytes <= limit_bytes).then_some(RangeResponse { header, kvs, more, count }))
}

/// An upper bound for the size of the rows in the answer. Reads no values, and so takes the largest rows for a limit.
pub(crate) fn most_bytes(view: &View, req: &RangeRequest) -> Result<u64, Error> {
    let (located, _) = view.locate(&req.key, &req.range_end, req.revision, rows_wanted(req))?;
    let mut lengths = Vec::new();
    view.with_heads(&located, |revision, head, row_bytes| {
        let kv = without_value(head, revision)?;
        lengths.extend(passes(req, &kv).then(|| if req.keys_only { kv.encoded_len() } else { row_bytes } as u64));
        Ok(true)
    })?;
    lengths.sort_unstable();
    Ok(lengths.iter().rev().take(limit(req).unwrap_or(usize::MAX)).sum())
}

/// Calls `f` with the marshalled `KeyValue` that the answer must contain for each of these rows of a [`Selection`],
/// until `f` returns `false`.
pub fn each_selected(
    view: &View,
    req: &RangeRequest,
    revisions: &[Revision],
    mut f: impl FnMut(Revision, &[u8]) -> Result<bool, Error>,
) -> Result<(), Error> {
    if !req.keys_only {
        return view.with_rows(revisions, f);
    }
    let (mut row, mut goes_on) = (Vec::new(), Ok(true));
    let mut answer = |revision, fields: Header<'_>| {
        row.clear();
        fields.encode(&mut row);
        goes_on = f(revision, &row);
        goes_on == Ok(true)
    };
    match is_by_key(req) {
        true => view.with_fields(revisions, true, answer)?,
        false => view.with_heads(revisions, |revision, head, _| Ok(answer(revision, fields_of(revision, head)?)))?,
    }
    goes_on.map(drop)
}

/// Like [`each_selected`], in the fastest order. `f` gets the position of each row in `revisions`.
pub(super) fn each_placed(
    view: &View,
    req: &RangeRequest,
    revisions: &[Revision],
    mut f: impl FnMut(usize, &[u8]) -> Result<bool, Error>,
) -> Result<(), Error> {
    if !req.keys_only {
        return view.with_placed_rows(revisions, f);
    }
    let mut places = 0..;
    each_selected(view, req, revisions, |_, row| f(places.next().expect("it has no end"), row))
}

/// Whether the keys of the answer ascend.
fn is_by_key(req: &RangeRequest) -> bool {
    order(req).is_none_or(|order| order == (SortTarget::Key, false))
}

/// Filters and sorts the rows at the revisions in `located`, which is in key order.
fn filtered_and_sorted(view: &View, req: &RangeRequest, mut located: Vec<Revision>) -> Result<Vec<Revision>, Error> {
    let (target, is_descending) = order(req).unwrap_or((SortTarget::Key, false));
    let is_created_within = |created| is_within(req.min_create_revision, req.max_create_revision, created);
    located.retain(|revision| is_within(req.min_mod_revision, req.max_mod_revision, revision.main));
    let mut ranked = Vec::with_capacity(located.len());
    let mut rank = |revision: Revision, created, version| {
        let rank = match target {
            SortTarget::Key => ranked.len() as i64,
            SortTarget::Version => version,
            SortTarget::Create => created,
            SortTarget::Mod => revision.main,
            SortTarget::Value => 0,
        };
        ranked.extend(is_created_within(created).then_some((rank, revision)));
        true
    };
    let filters_creation = [req.min_create_revision, req.max_create_revision] != [0; 2];
    if filters_creation || matches!(target, SortTarget::Version | SortTarget::Create) {
        view.with_fields(&located, false, |revision, fields| rank(revision, fields.create_revision, fields.version))?;
    } else {
        located.iter().for_each(|revision| _ = rank(*revision, 0, 0));
    }
    sort_ranked(&mut ranked, is_descending);
    let mut rows = Vec::from_iter(ranked.into_iter().map(|(_, revision)| revision));
    if target == SortTarget::Value {
        sort_by_value(view, &mut rows, is_descending, SORTED_VALUES.get())?;
    }
    Ok(rows)
}

/// Sorts by as many of the first bytes of each value as fit into `memory_bytes`, and then each tie by the next ones.
pub fn sort_by_value(
    view: &View,
    rows: &mut [Revision],
    is_descending: bool,
    memory_bytes: usize,
) -> Result<(), Error> {
    let mut ties = Vec::from_iter((rows.len() > 1).then_some((rows, 0)));
    while let Some((mut rows, skipped)) = ties.pop() {
        let window = (memory_bytes / rows.len()).max(16);
        let mut ranked = Vec::from_iter(rows.iter().map(|revision| (Box::<[u8]>::default(), *revision)));
        view.with_placed_rows(rows, |at, row| {
            let value = decode_row(rows[at], row)?.value;
            ranked[at].0 = value[skipped..value.len().min(skipped + window)].into();
            Ok(true)
        })?;
        sort_ranked(&mut ranked, is_descending);
        for equal in ranked.chunk_by(|a, b| a.0 == b.0) {
            let places = rows.split_off_mut(..equal.len()).expect("each row has a rank");
            places.iter_mut().zip(equal).for_each(|(place, (_, revision))| *place = *revision);
            ties.extend((equal.len() > 1 && equal[0].0.len() == window).then_some((places, skipped + window)));
        }
    }
    Ok(())
}

fn sort_ranked<T: Ord>(ranked: &mut [(T, Revision)], is_descending: bool) {
    ranked.sort_by(|a, b| if is_descending { b.0.cmp(&a.0) } else { a.0.cmp(&b.0) });
}

/// Whether the request has no sort order, or asks for the order in which the store reads: ascending by key.
pub fn is_default_order(req: &RangeRequest) -> bool {
    req.sort_order == SortOrder::None as i32
        || (req.sort_target == SortTarget::Key as i32 && req.sort_order == SortOrder::Ascend as i32)
}

/// Whether the index alone determines which rows the answer contains, and in which order. This is the case if the
/// sort target is the key and there is no revision filter.
pub fn is_in_store_order(req: &RangeRequest) -> bool {
    req.sort_target == SortTarget::Key as i32 && !has_revision_filter(req)
}

/// Whether the answer is sorted by value, so that rows must be read to compare their values.
pub fn is_sorted_by_value(req: &RangeRequest) -> bool {
    req.sort_target == SortTarget::Value as i32
}

/// The maximal number of rows that must be read from the store for the answer.
pub fn rows_wanted(req: &RangeRequest) -> usize {
    match store_limit(req) {
        0 => usize::MAX,
        limit => limit,
    }
}

/// Whether the request asks only for keys whose create or mod revision is in a certain range.
pub fn has_revision_filter(req: &RangeRequest) -> bool {
    [req.min_mod_revision, req.max_mod_revision, req.min_create_revision, req.max_create_revision] != [0; 4]
}

/// The request's limit, or `None` if the limit is zero or negative.
fn limit(req: &RangeRequest) -> Option<usize> {
    if req.limit <= 0 { None } else { Some(usize::try_from(req.limit).unwrap_or(usize::MAX)) }
}

/// The limit that is passed to the store, or 0 for no limit. It is one more than the request's limit: the
/// additional key shows that the response must set `more`.
fn store_limit(req: &RangeRequest) -> usize {
    match limit(req) {
        Some(limit) if is_default_order(req) && !has_revision_filter(req) => limit.saturating_add(1),
        _ => 0,
    }
}

/// Whether a key passes the revision filters of the request.
fn passes(req: &RangeRequest, kv: &KeyValue) -> bool {
    is_within(req.min_mod_revision, req.max_mod_revision, kv.mod_revision)
        && is_within(req.min_create_revision, req.max_create_revision, kv.create_revision)
}

/// A bound of zero means that there is no bound; a negative bound is compared like any other.
fn is_within(least: i64, most: i64, rev: i64) -> bool {
    (least == 0 || rev >= least) && (most == 0 || rev <= most)
}

/// By what the answer is sorted, and whether in descending order. `None` if the sort target or the order is unknown.
/// `check::range` refuses such a request before it is proposed, but an entry of another implementation may contain
/// one.
fn order(req: &RangeRequest) -> Option<(SortTarget, bool)> {
    match (SortTarget::try_from(req.sort_target).ok()?, SortOrder::try_from(req.sort_order).ok()?) {
        (SortTarget::Key, SortOrder::None) => None,
        (target, order) => Some((target, order == SortOrder::Descend)),
    }
}

fn sort(req: &RangeRequest, kvs: &mut [KeyValue]) {
    let Some((target, is_descending)) = order(req) else { return };
    kvs.sort_by(|a, b| if is_descending { by(target, b, a) } else { by(target, a, b) });
}

fn by(target: SortTarget, a: &KeyValue, b: &KeyValue) -> Ordering {
    match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    }
}
