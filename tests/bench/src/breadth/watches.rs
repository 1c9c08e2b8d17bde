//! The rows of watches. Each waits for all of its events.

use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::*;
use prost::Message;

use super::site::{Site, all, below, folder, in_parallel, one};
use super::{Cost, Row};
use crate::client::{Calls, PUT, RANGE, Stream, WATCH, frame};
use crate::streams::on_this_thread;

pub const ROWS: &[Row] = &[
    ("gRPC: watch, create", |site| {
        let keys = (0..site.input.requests()).map(|nth| one(site.input.key(nth)));
        site.cost(async |calls| watch(&calls, keys, 0).await.map(drop))
    }),
    ("gRPC: watch, resume 20 keys", |site| resume(site, Vec::from_iter((0..20).map(|nth| one(site.input.key(nth)))))),
    ("gRPC: watch, resume a folder", |site| resume(site, vec![folder(5)])),
    ("gRPC: watch, resume all", |site| resume(site, vec![all()])),
    ("gRPC: watch, 100 get each put", |site| {
        let (prefix, count) = (site.fresh(), site.input.requests() / 4);
        site.cost(async |calls| {
            let mut stream = watch(&calls, std::iter::repeat_n(below(&prefix), 100), 0).await?.0;
            let put = async |nth| {
                calls.unary::<PutResponse>(PUT, &site.input.put(format!("{prefix}{nth}"), nth)).await.map(drop)
            };
            futures_util::try_join!(in_parallel(count, put), receive(&mut stream, 100 * count)).map(drop)
        })
    }),
];

/// Returns the stream once all watches exist, and the events that came meanwhile.
async fn watch(
    calls: &Calls,
    ranges: impl Iterator<Item = RangeRequest>,
    start_revision: i64,
) -> Result<(Stream, usize), String> {
    let (mut stream, mut awaited, mut events) = (calls.stream(WATCH).await?, 0, 0);
    for RangeRequest { key, range_end, .. } in ranges {
        let create =
            WatchCreateRequest { key: key.into(), range_end: range_end.into(), start_revision, ..Default::default() };
        stream
            .send(frame(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).freeze(), false)?;
        awaited += 1;
    }
    while awaited > 0 {
        let response = next(&mut stream).await?;
        (awaited, events) = (awaited - usize::from(response.created), events + response.events.len());
    }
    Ok((stream, events))
}

async fn next(stream: &mut Stream) -> Result<WatchResponse, String> {
    let message = stream.message().await?.ok_or("a watch stream has ended")?;
    let response = WatchResponse::decode(message).map_err(|why| why.to_string())?;
    if response.canceled { Err(format!("a watch was canceled: {}", response.cancel_reason)) } else { Ok(response) }
}

async fn receive(stream: &mut Stream, count: usize) -> Result<(), String> {
    let mut events = 0;
    while events < count {
        events += next(stream).await?.events.len();
    }
    Ok(())
}

/// No key was deleted or compacted yet, so each has an event for each version.
fn resume(site: &Site, ranges: Vec<RangeRequest>) -> Cost {
    let count = on_this_thread(async {
        let (calls, mut count) = (Calls::open(&site.endpoint).await?, 0);
        for range in &ranges {
            let found: RangeResponse = calls.unary(RANGE, &RangeRequest { keys_only: true, ..range.clone() }).await?;
            count += found.kvs.iter().map(|kv| kv.version as usize).sum::<usize>();
        }
        Ok(count)
    })?;
    site.cost(async |calls| {
        let (mut stream, events) = watch(&calls, ranges.into_iter(), 1).await?;
        receive(&mut stream, count - events).await
    })
}
