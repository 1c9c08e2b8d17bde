//! A member with its keys, and the clocks of the processes that a row measures.

use std::cell::Cell;
use std::path::PathBuf;
use std::process::{Child, Command};

use bytes::Bytes;
use futures_util::future::try_join_all;
use lockstep_proto::etcdserverpb::request_op::Request;
use lockstep_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse};

use super::Cost;
use super::http::{bare, exchange};
use crate::client::{self, Calls};
use crate::compare::Side;
use crate::servers::{self, Cluster, QUOTA};
use crate::streams::on_this_thread;
use crate::usage::{self, cost_of};

pub const FOLDERS: usize = 37;
/// So many clients send the short requests of a row.
const CLIENTS: usize = 4;
const WORDS: [&str; 9] = ["host", "port", "weight", "upstream", "metadata", "enabled", "timeout", "labels", "zone"];

#[derive(Clone, Copy)]
pub struct Input {
    pub keys: usize,
    pub value_bytes: usize,
    pub seed: u64,
    /// The member serves the v2 API, and has no other keys.
    pub is_v2: bool,
}

pub struct Site {
    pub side: Side,
    pub cluster: Cluster,
    pub endpoint: String,
    pub input: Input,
    /// The revision at which all keys existed, and none was updated yet.
    pub created: i64,
    /// Makes the names of each run of a row differ.
    runs: Cell<usize>,
}

/// A proxy in front of a site.
pub struct Proxy {
    child: Child,
    pub endpoint: String,
}

impl Input {
    fn drawn(&self, nth: usize) -> u64 {
        let mix = |word: u64| (word ^ word >> 31).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mix(mix(mix(self.seed).wrapping_add(nth as u64)))
    }

    /// The order of the keys is not that of their numbers, as with IDs and addresses.
    pub fn key(&self, nth: usize) -> String {
        format!("/r/service-{:02}/node-{:016x}", (self.drawn(nth) >> 20) as usize % FOLDERS, self.drawn(nth))
    }

    /// One of the store's keys.
    pub fn any_key(&self, nth: usize) -> String {
        self.key((self.drawn(!nth) >> 8) as usize % self.keys)
    }

    /// Text that compresses to about a third.
    pub fn value(&self, nth: usize, bytes: usize) -> String {
        let mut text = String::new();
        while text.len() < bytes {
            let drawn = self.drawn(nth << 24 | text.len()) >> 16;
            text += &format!("{}={}-{:x},", WORDS[drawn as usize % 9], WORDS[drawn as usize / 9 % 9], drawn >> 34);
        }
        text.truncate(bytes);
        text
    }

    pub fn put(&self, key: String, nth: usize) -> PutRequest {
        PutRequest { key: key.into(), value: self.value(nth, self.value_bytes).into(), ..Default::default() }
    }

    /// The number of requests in a row of short ones.
    pub fn requests(&self) -> usize {
        self.keys / 100
    }
}

impl Site {
    /// Writes all keys, and then updates a fifth as many.
    pub fn open(side: Side, dir: PathBuf, input: Input) -> Result<Site, String> {
        let cluster = Cluster::start(&side.program, &[0], &dir, if input.is_v2 { &["--enable-v2"] } else { QUOTA })?;
        let endpoint = cluster.endpoints().remove(0);
        let mut site = Site { side, cluster, endpoint, input, created: 0, runs: Cell::new(0) };
        if !input.is_v2 {
            site.created = site.write(input.keys, |nth| input.key(nth))?;
            site.write(input.keys / 5, |nth| input.key(nth * 7_919 % input.keys))?;
        }
        Ok(site)
    }

    /// Puts so many different keys, and returns the revision.
    pub fn write(&self, count: usize, key: impl Fn(usize) -> String) -> Result<i64, String> {
        on_this_thread(async {
            let (calls, mut revision) = (Calls::open(&self.endpoint).await?, 0);
            for first in (0..count).step_by(100) {
                let puts = (first..count.min(first + 100)).map(|nth| self.input.put(key(nth), nth + count));
                let written: TxnResponse = calls.unary(client::TXN, &txn(puts.map(Request::RequestPut))).await?;
                revision = written.header.unwrap_or_default().revision;
            }
            Ok(revision)
        })
    }

    pub fn revision(&self) -> Result<i64, String> {
        let found: RangeResponse = on_this_thread(client::unary(&self.endpoint, client::RANGE, &one("up".into())))?;
        Ok(found.header.unwrap_or_default().revision)
    }

    /// A prefix that no run has used.
    pub fn fresh(&self) -> String {
        format!("/w/{}/", self.runs.replace(self.runs.get() + 1))
    }

    /// What `work` costs the member.
    pub fn cost(&self, work: impl AsyncFnOnce(Calls) -> Result<(), String>) -> Cost {
        cost_of(
            || self.cluster.cpu_seconds(),
            || on_this_thread(async { work(Calls::open(&self.endpoint).await?).await }),
        )
    }

    /// What the short requests of a row cost the member.
    pub fn each(&self, request: impl AsyncFn(&Calls, usize) -> Result<(), String>) -> Cost {
        self.cost(async |calls| in_parallel(self.input.requests(), async |nth| request(&calls, nth).await).await)
    }

    /// `words` start the proxy. `LISTEN` in them stands for its address, `MEMBER` for the member's, and `PEERS` for
    /// its `--initial-cluster`.
    pub fn proxy(&self, words: &str) -> Result<Proxy, String> {
        let endpoint = format!("127.0.0.1:{}", servers::free_ports(1).map_err(|why| why.to_string())?[0]);
        let mut command = Command::new(std::path::absolute(&self.side.program).map_err(|why| why.to_string())?);
        let words = words.replace("LISTEN", &endpoint).replace("MEMBER", &self.endpoint);
        command.args(words.replace("PEERS", &self.cluster.peers()).split(' '));
        let child = servers::spawn(command.current_dir(self.cluster.dir()), &self.cluster.dir().join("proxy.log"))?;
        let proxy = Proxy { child, endpoint };
        let get = || on_this_thread(client::unary::<RangeResponse>(&proxy.endpoint, client::RANGE, &one("up".into())));
        let get_v2 = || on_this_thread(exchange(&proxy.endpoint, 1, |_| bare("GET /v2/keys".to_owned())));
        servers::retry(|| if self.input.is_v2 { get_v2() } else { get().map(drop) }).map(|()| proxy)
    }
}

impl Proxy {
    /// What `work` costs the proxy.
    pub fn cost(&self, work: impl AsyncFnOnce(Calls) -> Result<(), String>) -> Cost {
        let clock = || usage::cpu_seconds(self.child.id()).unwrap_or(f64::NAN);
        cost_of(clock, || on_this_thread(async { work(Calls::open(&self.endpoint).await?).await }))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub async fn in_parallel(count: usize, request: impl AsyncFn(usize) -> Result<(), String>) -> Result<(), String> {
    let client = async |first| {
        for nth in (first..count).step_by(CLIENTS) {
            request(nth).await?;
        }
        Ok(())
    };
    try_join_all((0..CLIENTS).map(client)).await.map(drop)
}

pub fn txn(ops: impl IntoIterator<Item = Request>) -> TxnRequest {
    TxnRequest { success: ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect(), ..Default::default() }
}

pub fn one(key: String) -> RangeRequest {
    RangeRequest { key: key.into(), ..Default::default() }
}

/// `prefix` ends with a slash.
pub fn below(prefix: &str) -> RangeRequest {
    let range_end = Bytes::from(format!("{}0", &prefix[..prefix.len() - 1]));
    RangeRequest { range_end, ..one(prefix.to_owned()) }
}

pub fn all() -> RangeRequest {
    below("/r/")
}

pub fn folder(nth: usize) -> RangeRequest {
    below(&format!("/r/service-{nth:02}/"))
}
