//! A member with its objects, and the work of each row. Costs are milliseconds of CPU time, and include what follows
//! the work, such as a commit or a collection of garbage. Answers are counted, so that a short one is an error.

use crate::client::{self, frame};
use crate::compare::Side;
use crate::kubernetes::Shapes;
use crate::kubernetes::api_server::{ApiServer, Resource, all_of};
use crate::kubernetes::costs::{SETTLED, update_watched};
use crate::kubernetes::objects::Objects;
use crate::servers::{Cluster, Ports, QUOTA, UP_WITHIN, command_cpu_seconds, retry};
use crate::streams::on_this_thread;
use crate::usage::{at_rest, cost_of};
use lockstep_proto::etcdserverpb::*;
use prost::Message;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const API_SERVERS: usize = 3;
/// Each probe of a new member costs CPU time, so they are rare.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

type Cost = Result<f64, String>;

pub struct FilledMember {
    side: Side,
    cluster: Cluster,
    endpoint: String,
    resource: Resource,
    /// The last revision before the updates.
    created: i64,
}

impl FilledMember {
    pub fn start(side: &Side, dir: &Path, objects: &Objects, count: usize) -> Result<FilledMember, String> {
        let cluster = Cluster::start(&side.program, &[0], dir, QUOTA)?;
        let (endpoint, resource) =
            (cluster.endpoints().remove(0), Resource::new(objects.clone(), count, Shapes::Before138));
        Ok(FilledMember { side: side.clone(), cluster, endpoint, resource, created: 0 })
    }

    pub fn put_all(&mut self) -> Cost {
        self.cost(async |servers| {
            self.resource.put_all(servers).await?;
            sleep(SETTLED).await;
            Ok(())
        })
    }

    /// With three watches.
    pub fn update(&mut self) -> Cost {
        self.created = self.touch()?;
        self.cost(async |servers| {
            update_watched(servers, &self.resource).await?;
            sleep(SETTLED).await;
            Ok(())
        })
    }

    pub fn file_mb(&mut self) -> Result<f64, String> {
        Ok(self.cluster.store_bytes()? as f64 / 1e6)
    }

    pub fn highest_mib(&mut self) -> Result<f64, String> {
        Ok(self.cluster.memory_mib().1)
    }

    /// A third of the objects, at random.
    pub fn get(&mut self) -> Cost {
        self.cost(async |servers| self.resource.get_some(servers, self.resource.len().div_ceil(3)).await)
    }

    pub fn list_in_pages(&mut self) -> Cost {
        self.cost(async |servers| servers[0].list(&self.resource).await.map(drop))
    }

    pub fn list_at_once(&mut self) -> Cost {
        self.cost(async |servers| self.expect_all(servers[0].range(&self.all()).await?.kvs.len()))
    }

    pub fn list_as_stream(&mut self) -> Cost {
        self.cost(async |servers| {
            let (mut stream, mut listed) = (servers[0].0.stream(client::RANGE_STREAM).await?, 0);
            stream.send(frame(&self.all()).freeze(), true)?;
            while let Some(message) = stream.message().await? {
                let part = RangeStreamResponse::decode(message).map_err(|why| why.to_string())?;
                listed += part.range_response.unwrap_or_default().kvs.len();
            }
            self.expect_all(listed)
        })
    }

    /// A watch with previous values that has missed all updates.
    pub fn resume_watch(&mut self) -> Cost {
        self.cost(async |servers| {
            servers[0].watch(&self.resource, self.created, true, Rc::default()).await?.finish(&self.resource).await
        })
    }

    pub fn hash(&mut self) -> Cost {
        // A server could remember its last answer.
        self.touch()?;
        self.call(client::HASH_KV, &HashKvRequest::default())
    }

    /// Of the member and the command together.
    pub fn save(&mut self) -> Cost {
        let _ = std::fs::remove_file(self.cluster.dir().join("saved.db"));
        let before_s = at_rest(|| self.cluster.cpu_seconds());
        let command_ms = self.command("etcdctl", &format!("--endpoints {} snapshot save saved.db", self.endpoint))?;
        Ok(command_ms + 1e3 * (at_rest(|| self.cluster.cpu_seconds()) - before_s))
    }

    /// Each program restores the snapshot of its own server.
    pub fn restore(&mut self) -> Cost {
        if !self.cluster.dir().join("saved.db").exists() {
            self.save()?;
        }
        let cost = self.command("etcdutl", "snapshot restore saved.db --data-dir restored");
        let _ = std::fs::remove_dir_all(self.cluster.dir().join("restored"));
        cost
    }

    /// Of the leader and a new learner together, until the learner has all revisions. The leader decides whether it
    /// sends its log or a snapshot.
    pub fn join(&mut self) -> Cost {
        let (ports, revision) = (Ports::free(1)?[0], self.touch()?);
        let id = retry(|| self.cluster.announce_learner(ports))?;
        let before_s = at_rest(|| self.cluster.cpu_seconds());
        self.cluster.launch(Command::new(&self.side.program), ports, "existing", QUOTA)?;
        self.await_learner(revision)?;
        std::thread::sleep(SETTLED);
        let cost_s = at_rest(|| self.cluster.cpu_seconds()) - before_s;
        self.cluster.remove_last(id)?;
        std::fs::remove_dir_all(self.cluster.dir().join("m1.etcd"))
            .map_err(|why| format!("remove a learner: {why}"))?;
        Ok(1e3 * cost_s)
    }

    /// After a compaction, as an operator does it.
    pub fn defragment(&mut self) -> Cost {
        self.compact()?;
        self.call(client::DEFRAGMENT, &DefragmentRequest {})
    }

    /// Stops the member, so no other row can follow.
    pub fn defragment_offline(&mut self) -> Cost {
        if self.cluster.check().is_ok() {
            self.compact()?;
            self.cluster.stop();
        }
        self.command("etcdutl", "defrag --data-dir m0.etcd")
    }

    fn await_learner(&mut self, revision: i64) -> Result<(), String> {
        let (learner, deadline) = (self.cluster.endpoints().remove(1), Instant::now() + UP_WITHIN);
        let get = RangeRequest { key: "up".into(), serializable: true, ..Default::default() };
        while Instant::now() < deadline {
            std::thread::sleep(PROBE_INTERVAL);
            self.cluster.check()?;
            // After a snapshot, an etcd refuses to publish itself until it has applied another entry.
            self.touch()?;
            let probe = client::unary::<RangeResponse>(&learner, client::RANGE, &get);
            let answer = on_this_thread(async { Ok(timeout(PROBE_INTERVAL, probe).await) })?;
            if matches!(answer, Ok(Ok(RangeResponse { header: Some(header), .. })) if header.revision >= revision) {
                return Ok(());
            }
        }
        Err(format!("the learner has not caught up in {UP_WITHIN:?}"))
    }

    fn compact(&self) -> Result<(), String> {
        self.call(client::COMPACT, &CompactionRequest { revision: self.touch()?, physical: true }).map(drop)
    }

    /// Writes a short key, and returns its revision.
    fn touch(&self) -> Result<i64, String> {
        let put = PutRequest { key: "up".into(), ..Default::default() };
        let written: PutResponse = retry(|| on_this_thread(client::unary(&self.endpoint, client::PUT, &put)))?;
        Ok(written.header.unwrap_or_default().revision)
    }

    fn all(&self) -> RangeRequest {
        all_of(self.resource.objects.prefix)
    }

    fn expect_all(&self, listed: usize) -> Result<(), String> {
        let count = self.resource.len();
        if listed == count { Ok(()) } else { Err(format!("a list has {listed} of {count} objects")) }
    }

    fn call(&self, path: &str, request: &impl Message) -> Cost {
        self.cost(async |servers| Ok(servers[0].0.discard(path, frame(request).freeze()).await?))
    }

    fn cost(&self, work: impl AsyncFnOnce(&[ApiServer]) -> Result<(), String>) -> Cost {
        let connected = async { work(&ApiServer::connect(&self.cluster.endpoints(), API_SERVERS).await?).await };
        Ok(1e3 * cost_of(|| self.cluster.cpu_seconds(), || on_this_thread(connected))?)
    }

    /// `of_etcd` is the program that has this command in etcd.
    fn command(&self, of_etcd: &str, words: &str) -> Cost {
        Ok(1e3 * command_cpu_seconds(&self.side.tool(of_etcd), words, self.cluster.dir())?)
    }
}
