//! Real processes whose disks hang or are slow. The tests check outcomes, with limits that a busy machine meets, too.
//! The simulator checks the times.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, StatusRequest, StatusResponse, WatchCreateRequest,
};
use lockstep_core::member::raft::Lag;
use serde_json::Value;

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::disks::Disks;
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::wait::{PATIENCE, eventually};
use crate::util::watch::Watch;

const LOG: &str = "/member/wal";
const STORE: &str = "/member/snap";
const EVERYTHING: &str = "/member";
/// The TTL of the lease that a client renews. Each fault lasts longer.
const TTL: Duration = Duration::from_secs(10);

struct Stalling {
    cluster: Cluster,
    disks: Vec<Disks>,
}

impl Stalling {
    /// Starts a member for each list of flags.
    fn start(flags: &[&[&str]]) -> Stalling {
        let timing = ["--heartbeat-interval=100", "--election-timeout=1000"];
        let mut cluster = Cluster::prepare(Kind::Lockstepd, flags.len(), &timing).expect("lockstepd is built");
        let disks = cluster.members.iter_mut().map(Disks::of).collect();
        for (member, flags) in cluster.members.iter_mut().zip(flags) {
            member.args_mut().extend(flags.iter().map(|flag| flag.to_string()));
            member.spawn();
        }
        cluster.members.iter_mut().for_each(|member| member.wait_ready());
        Stalling { cluster, disks }
    }

    fn status(&self, at: usize) -> StatusResponse {
        self.cluster.client(at).status(StatusRequest {}).expect("a status")
    }

    fn leads(&self, at: usize) -> bool {
        let status = self.status(at);
        status.leader == status.header.expect("a header").member_id
    }

    fn get(&self, at: usize, path: &str) -> (u16, String) {
        http_get(&self.cluster.members[at].client_url(), path).unwrap_or_else(|| panic!("{path} hangs"))
    }

    fn has(&self, at: usize, key: &str) -> bool {
        self.cluster.value(at, key).is_some()
    }

    /// Puts a key with a new lease, and returns the lease.
    fn lease_key(&self, at: usize, key: &str, ttl: Duration) -> i64 {
        let client = self.cluster.client(at);
        let grant = LeaseGrantRequest { ttl: ttl.as_secs() as i64, id: 0 };
        let lease = eventually("a lease", || client.lease_grant(grant)).id;
        self.cluster.set_leased(at, key, "", lease);
        lease
    }

    /// Runs `fault` while a client renews a lease at this member, and checks that the lease survives.
    fn with_renewed_lease(&self, at: usize, fault: impl FnOnce(&Renewals)) {
        let (lease, url) = (self.lease_key(at, "renewed", TTL), self.cluster.members[at].client_url());
        let renewals = Renewals { began: Instant::now(), count: AtomicU32::new(0), is_over: AtomicBool::new(false) };
        std::thread::scope(|scope| {
            scope.spawn(|| renewals.run(&Client::connect(&url), lease));
            let _ends = Ends(&renewals);
            fault(&renewals);
            renewals.wait_for_next();
            (0..self.disks.len()).for_each(|at| assert!(self.has(at, "renewed"), "m{at} has lost the lease"));
        });
    }

    /// Waits until every page of the member names this reason. None of them may hang.
    fn wait_for_lag(&self, at: usize, lag: Lag) {
        let (why, url) = (lag.to_string(), self.cluster.members[at].client_url());
        let sample = format!("lockstep_lagging{{reason=\"{}\"}}", lag.name());
        eventually(&sample, || Page::of(&url).value(&sample) == 1.0);
        for (path, code, text) in [
            ("/health", 503, format!("DOES NOT KEEP UP: {why}")),
            ("/readyz", 503, format!("[-]keeps_up failed: {why}")),
            ("/status", 200, "This member does not keep up".to_owned()),
            ("/livez", 200, "ok".to_owned()),
            ("/health?serializable=true", 200, "true".to_owned()),
        ] {
            let page = self.get(at, path);
            assert!(page.0 == code && page.1.contains(&text), "{path}: {page:?}");
        }
        let report: Value = serde_json::from_str(&self.get(at, "/status.json").1).expect("JSON");
        assert_eq!((&report["lag_reason"], &report["severity"]), (&lag.name().into(), &"critical".into()));
        self.status(at);
        let all = RangeRequest { key: "a".into(), range_end: "z".into(), serializable: true, ..Default::default() };
        if self.disks.len() > 1 && lag == Lag::Log {
            let refused = eventually("a refusal", || self.cluster.client(at).range(all.clone()).err());
            assert!(refused.message().contains("cannot serve, because its disk hangs"), "{refused}");
        } else {
            self.cluster.client(at).range(all).expect("a serializable read");
        }
    }

    fn repair(&self, at: usize) {
        self.disks[at].repair();
        let url = self.cluster.members[at].client_url();
        eventually("no lag", || Page::of(&url).sum("lockstep_lagging") == 0.0 && self.get(at, "/readyz").0 == 200);
        eventually("it takes clients", || self.status(at).errors.is_empty());
    }
}

/// The progress of a client that renews a lease.
struct Renewals {
    began: Instant,
    count: AtomicU32,
    is_over: AtomicBool,
}

/// Ends the renewals, also if the test fails.
struct Ends<'a>(&'a Renewals);

impl Renewals {
    fn run(&self, client: &Client, lease: i64) {
        while !self.is_over.load(Ordering::Relaxed) {
            if let Ok([renewed]) = client.keep_alive(&[lease]).as_deref() {
                assert!(renewed.ttl > 0, "the lease is lost");
                self.count.fetch_add(1, Ordering::Relaxed);
            }
            std::thread::sleep(Duration::from_millis(500));
        }
    }

    /// Waits for a renewal that has begun after this call.
    fn wait_for_next(&self) {
        let before = self.count.load(Ordering::Relaxed);
        eventually("a renewal", || self.count.load(Ordering::Relaxed) > before + 1);
    }

    /// Waits until the lease would have expired without renewals.
    fn outlast_ttl(&self) {
        std::thread::sleep((TTL + Duration::from_secs(2)).saturating_sub(self.began.elapsed()));
        self.wait_for_next();
    }
}

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

fn check_hung_leader(part: &str, lag: Lag) {
    let stalling = Stalling::start(&[&[], &[], &[]]);
    let leader = stalling.cluster.leader();
    let other = (leader + 1) % 3;
    stalling.with_renewed_lease(other, |renewals| {
        stalling.disks[leader].hang(part);
        stalling.lease_key(other, "abandoned", Duration::from_secs(5));
        eventually("another member leads", || !stalling.leads(leader) && stalling.cluster.leader() != leader);
        stalling.cluster.set(other, "during", "");
        eventually("an abandoned lease expires", || !stalling.has(other, "abandoned"));
        stalling.wait_for_lag(leader, lag);
        renewals.outlast_ttl();
        stalling.repair(leader);
        assert!(stalling.has(leader, "during"));
    });
}

#[test]
fn a_leader_whose_log_hangs_is_replaced() {
    check_hung_leader(LOG, Lag::Log);
}

#[test]
fn a_leader_whose_store_hangs_is_replaced() {
    check_hung_leader(STORE, Lag::Store);
}

#[test]
fn slow_disks_everywhere_cause_no_storm_of_elections() {
    let stalling = Stalling::start(&[&[], &[], &[]]);
    let follower = (stalling.cluster.leader() + 1) % 3;
    stalling.with_renewed_lease(follower, |renewals| {
        let term = stalling.status(follower).raft_term;
        stalling.disks.iter().for_each(|disks| disks.slow_down(EVERYTHING, Duration::from_secs(2)));
        while renewals.began.elapsed() < TTL {
            stalling.cluster.set(follower, "slowly", "");
        }
        renewals.outlast_ttl();
        // A busy machine may cause an election by itself. A leader that yields at each write would cause more.
        let elections = stalling.status(follower).raft_term - term;
        assert!(elections <= 1, "{elections} elections");
        (0..3).for_each(|at| stalling.disks[at].repair());
    });
}

#[test]
fn a_single_member_keeps_its_leadership_and_its_leases() {
    let stalling = Stalling::start(&[&[]]);
    stalling.with_renewed_lease(0, |renewals| {
        let term = stalling.status(0).raft_term;
        stalling.disks[0].hang(EVERYTHING);
        let put = PutRequest { key: "waits".into(), ..Default::default() };
        stalling.cluster.client(0).put(put).expect_err("no write is acknowledged without the disk");
        stalling.wait_for_lag(0, Lag::Log);
        renewals.outlast_ttl();
        stalling.repair(0);
        assert!(stalling.leads(0) && stalling.status(0).raft_term == term);
    });
}

#[test]
fn reads_that_wait_for_the_disk_delay_neither_pages_nor_keep_alives() {
    let mut stalling = Stalling::start(&[&["--unsafe-no-fsync"]]);
    // More than the store's own cache takes.
    let keys = (0..400).map(|number| format!("k{number}"));
    let client = stalling.cluster.client(0);
    for key in keys.clone() {
        let put = PutRequest { key: key.into(), value: vec![b'x'; 50_000].into(), ..Default::default() };
        client.put(put).expect("a put");
    }
    let member = &mut stalling.cluster.members[0];
    member.terminate();
    member.set_env("DISK_UNCACHED", "1");
    member.restart();
    stalling.with_renewed_lease(0, |renewals| {
        stalling.disks[0].hang(STORE);
        std::thread::scope(|scope| {
            let stalling = &stalling;
            let reads: Vec<_> = keys.step_by(25).map(|key| scope.spawn(move || stalling.has(0, &key))).collect();
            renewals.outlast_ttl();
            (0..8).for_each(|_| assert_eq!(stalling.get(0, "/livez").0, 200));
            assert!(reads.iter().any(|read| !read.is_finished()), "no read has needed the disk");
            stalling.repair(0);
            assert!(reads.into_iter().all(|read| read.join().expect("a read")));
        });
    });
}

#[test]
fn a_follower_whose_disk_hangs_says_so_and_does_not_grow() {
    let quick: &[&str] = &["--unsafe-no-fsync"];
    let stalling = Stalling::start(&[quick; 3]);
    let leader = stalling.cluster.leader();
    let follower = (leader + 1) % 3;
    let member = &stalling.cluster.members[follower];
    let watches = [true, false].map(|wants_leader| {
        let mut watch = Watch::open_with(&member.client_url(), wants_leader);
        watch.create(WatchCreateRequest { key: "last".into(), ..Default::default() });
        assert!(watch.next(PATIENCE).expect("a response").expect("a watch").created);
        watch
    });
    let before = member.resident_bytes();
    stalling.disks[follower].hang(EVERYTHING);
    let client = stalling.cluster.client(leader);
    let put = PutRequest { key: "large".into(), value: vec![b'x'; 1 << 20].into(), ..Default::default() };
    for _ in 0..160 {
        eventually("a put", || client.put(put.clone()));
    }
    stalling.cluster.set(leader, "last", "");
    stalling.wait_for_lag(follower, Lag::Log);
    let report: Value = serde_json::from_str(&stalling.get(follower, "/status.json").1).expect("JSON");
    let lags = report["members"].as_array().expect("members").iter().filter_map(|one| one["lag_entries"].as_u64());
    assert!(lags.max() > Some(50), "{report}");
    for mut watch in watches {
        watch.next(PATIENCE).expect("an end").expect_err("an error");
    }
    let grown = member.peak_resident_bytes().saturating_sub(before);
    assert!(grown <= 128 << 20, "the follower has grown by {} MiB", grown >> 20);

    stalling.repair(follower);
    assert!(stalling.has(follower, "last"));
}

#[test]
fn a_preferred_member_leads_while_it_is_healthy() {
    let stalling = Stalling::start(&[&[], &["--leader-priority=1"], &["--leader-priority=2"]]);
    eventually("the highest priority leads", || stalling.leads(2));
    stalling.disks[2].hang(LOG);
    stalling.cluster.set(0, "during", "");
    eventually("the next priority leads", || stalling.leads(1));
    stalling.wait_for_lag(2, Lag::Log);
    assert!(!stalling.leads(2));
    stalling.repair(2);
    eventually("the leadership returns", || stalling.leads(2));
    assert!(stalling.has(2, "during"));
}
