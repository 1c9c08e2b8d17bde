//! The requests of an API server, in the shapes that Kubernetes gives them. Answers are checked: a guard that fails, a
//! list that differs from its count, and a watch that misses an event are errors.

use super::objects::{Objects, due_of};
use super::{Latencies, Shapes};
use crate::client::{self, Calls, Stream, frame};
use crate::load::step;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lockstep_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::watch_request::RequestUnion;
use lockstep_proto::etcdserverpb::*;
use prost::Message;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, spawn_local};

const PAGE_KEYS: i64 = 500;
const WRITERS: usize = 100;
const EVENTS_WITHIN: Duration = Duration::from_secs(60);
/// A resource that nobody writes.
const QUIET: &str = "/registry/configmaps/";

#[derive(Clone)]
pub struct ApiServer(pub Calls);

/// A resource, and what has been written to it.
pub struct Resource {
    pub objects: Objects,
    pub(super) shapes: Shapes,
    /// The revision of each object; 0 if it does not exist.
    revisions: Vec<Cell<i64>>,
    /// The revisions of all acknowledged puts.
    puts: RefCell<Vec<i64>>,
}

/// A watch of a whole resource. Dropping it ends the watch.
pub struct Cache {
    after_revision: i64,
    puts: Rc<Cell<usize>>,
    task: JoinHandle<Result<(), String>>,
}

/// A watch that gets nothing but progress notifications.
pub struct QuietWatch(Stream);

impl ApiServer {
    /// Connects `count` API servers to the members in turn.
    pub async fn connect(endpoints: &[String], count: usize) -> Result<Vec<ApiServer>, String> {
        let opened = try_join_all(endpoints.iter().cycle().take(count).map(|endpoint| Calls::open(endpoint))).await?;
        Ok(opened.into_iter().map(ApiServer).collect())
    }

    /// Creates or updates an object.
    pub async fn put(&self, resource: &Resource, number: usize, lease: i64, due: Instant) -> Result<(), String> {
        let (key, value) = (resource.objects.key(number), resource.objects.value(number, due));
        let put = Request::RequestPut(PutRequest { key: key.clone(), value, lease, ..Default::default() });
        let revision = self.guarded(key, resource.revisions[number].get(), put, resource.shapes).await?;
        resource.revisions[number].set(revision);
        resource.puts.borrow_mut().push(revision);
        Ok(())
    }

    pub async fn delete(&self, resource: &Resource, number: usize) -> Result<(), String> {
        let key = resource.objects.key(number);
        let delete = Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() });
        self.guarded(key, resource.revisions[number].take(), delete, resource.shapes).await.map(drop)
    }

    pub async fn revision(&self) -> Result<i64, String> {
        let answer = self.range(&RangeRequest { key: QUIET.into(), limit: 1, ..Default::default() }).await?;
        Ok(answer.header.unwrap_or_default().revision)
    }

    pub async fn count(&self, resource: &Resource) -> Result<i64, String> {
        Ok(self.range(&RangeRequest { count_only: true, ..all_of(resource.objects.prefix) }).await?.count)
    }

    /// Reads all objects in pages. Returns the revision of the list.
    pub async fn list(&self, resource: &Resource) -> Result<i64, String> {
        let mut request = RangeRequest { limit: PAGE_KEYS, ..all_of(resource.objects.prefix) };
        let mut page = self.range(&request).await?;
        let (counted, mut listed) = (page.count as usize, page.kvs.len());
        request.revision = page.header.unwrap_or_default().revision;
        while let Some(last) = page.kvs.last().filter(|_| page.more) {
            request.key = [&last.key[..], b"\0"].concat().into();
            page = self.range(&request).await?;
            listed += page.kvs.len();
        }
        if listed == counted { Ok(request.revision) } else { Err(format!("a list has {listed} of {counted} objects")) }
    }

    pub async fn grant(&self, ttl: i64) -> Result<i64, String> {
        Ok(self.0.unary::<LeaseGrantResponse>(client::GRANT, &LeaseGrantRequest { ttl, id: 0 }).await?.id)
    }

    /// With `physical`, waits until the member has removed the old rows.
    pub async fn compact(&self, revision: i64, physical: bool) -> Result<(), String> {
        self.0.unary::<CompactionResponse>(client::COMPACT, &CompactionRequest { revision, physical }).await.map(drop)
    }

    /// `delays` gets the time from when each put was due until its event arrives.
    pub async fn watch(
        &self,
        resource: &Resource,
        after_revision: i64,
        prev_kv: bool,
        delays: Rc<Latencies>,
    ) -> Result<Cache, String> {
        let mut stream = self.open_watch(resource.objects.prefix, after_revision + 1, prev_kv).await?;
        let puts = Rc::new(Cell::new(0));
        let counted = puts.clone();
        let task = spawn_local(async move {
            loop {
                for due in next(&mut stream).await?.events.iter().filter_map(|event| due_of(&event.kv.as_ref()?.value))
                {
                    delays.record(due);
                    counted.set(counted.get() + 1);
                }
            }
        });
        Ok(Cache { after_revision, puts, task })
    }

    pub async fn watch_quiet(&self) -> Result<QuietWatch, String> {
        self.open_watch(QUIET, 0, false).await.map(QuietWatch)
    }

    pub async fn open_watch(&self, prefix: &str, start_revision: i64, prev_kv: bool) -> Result<Stream, String> {
        let (key, range_end) = (prefix.into(), all_of(prefix).range_end.to_vec());
        let create = WatchCreateRequest { key, range_end, start_revision, prev_kv, ..Default::default() };
        let mut stream = self.0.stream(client::WATCH).await?;
        send(&mut stream, RequestUnion::CreateRequest(create))?;
        next(&mut stream).await?;
        Ok(stream)
    }

    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, String> {
        self.0.unary(client::RANGE, request).await
    }

    async fn guarded(&self, key: Bytes, revision: i64, write: Request, shapes: Shapes) -> Result<i64, String> {
        let op = |request| RequestOp { request: Some(request) };
        let read = || op(Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() }));
        let failure = Vec::from_iter((revision > 0 && shapes == Shapes::Before138).then(read));
        let compare = Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Mod as i32,
            key,
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Default::default()
        };
        let txn = TxnRequest { compare: vec![compare], success: vec![op(write)], failure };
        match self.0.unary(client::TXN, &txn).await? {
            TxnResponse { succeeded: true, header: Some(header), .. } => Ok(header.revision),
            _ => Err(format!("an object is not at revision {revision}")),
        }
    }
}

impl Resource {
    pub(super) fn new(objects: Objects, count: usize, shapes: Shapes) -> Resource {
        Resource { objects, shapes, revisions: vec![Cell::new(0); count], puts: RefCell::default() }
    }

    pub fn len(&self) -> usize {
        self.revisions.len()
    }

    /// The number of acknowledged puts with a higher revision.
    pub fn puts_after(&self, revision: i64) -> usize {
        self.puts.borrow().iter().filter(|put| **put > revision).count()
    }

    /// Writes each object once, as fast as the store answers.
    pub async fn put_all(&self, servers: &[ApiServer]) -> Result<(), String> {
        let writer = async |first: usize| {
            for number in (first..self.len()).step_by(WRITERS) {
                servers[first % servers.len()].put(self, number, 0, Instant::now()).await?;
            }
            Ok(())
        };
        try_join_all((0..WRITERS).map(&writer)).await.map(drop)
    }

    /// Reads `count` objects in random order, as fast as the store answers.
    pub async fn get_some(&self, servers: &[ApiServer], count: usize) -> Result<(), String> {
        let random = Cell::new(0);
        let reader = async |first: usize| {
            for _ in (first..count).step_by(WRITERS) {
                let number = step(&random) as usize % self.len();
                let get = RangeRequest { key: self.objects.key(number), ..Default::default() };
                let found = servers[first % servers.len()].range(&get).await?.kvs.pop();
                if found.map(|kv| kv.mod_revision) != Some(self.revisions[number].get()) {
                    return Err(format!("a read of object {number} does not return its last write"));
                }
            }
            Ok(())
        };
        try_join_all((0..WRITERS).map(&reader)).await.map(drop)
    }
}

impl Cache {
    /// Waits for the events of all puts. No write may be under way.
    pub async fn finish(mut self, resource: &Resource) -> Result<(), String> {
        let expected = resource.puts_after(self.after_revision);
        let started = Instant::now();
        while self.puts.get() < expected && started.elapsed() < EVENTS_WITHIN {
            if let Ok(ended) = tokio::time::timeout(Duration::from_millis(5), &mut self.task).await {
                return ended.map_err(|why| why.to_string())?;
            }
        }
        let (prefix, received) = (resource.objects.prefix, self.puts.get());
        if received == expected {
            Ok(())
        } else {
            Err(format!("a watch of {prefix} has {received} of {expected} puts"))
        }
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl QuietWatch {
    /// Requests a notification until one arrives. etcd ignores a request while a watch is behind.
    pub async fn progress(&mut self, interval: Duration) -> Result<(), String> {
        // The answer to a repeated request must not count for this one.
        while next(&mut self.0).now_or_never().transpose()?.is_some() {}
        loop {
            send(&mut self.0, RequestUnion::ProgressRequest(WatchProgressRequest {}))?;
            if let Ok(answer) = tokio::time::timeout(interval, next(&mut self.0)).await {
                return answer.map(drop);
            }
        }
    }
}

pub fn all_of(prefix: &str) -> RangeRequest {
    let range_end = format!("{}0", prefix.trim_end_matches('/')).into();
    RangeRequest { key: prefix.to_owned().into(), range_end, ..Default::default() }
}

fn send(stream: &mut Stream, request: RequestUnion) -> Result<(), String> {
    stream.send(frame(&WatchRequest { request_union: Some(request) }).freeze(), false)
}

pub async fn next(stream: &mut Stream) -> Result<WatchResponse, String> {
    let message = stream.message().await?.ok_or("a watch has ended")?;
    match WatchResponse::decode(message).map_err(|why| why.to_string())? {
        WatchResponse { canceled: true, cancel_reason, .. } => Err(format!("a watch was canceled: {cancel_reason}")),
        response => Ok(response),
    }
}
