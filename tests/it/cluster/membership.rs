//! Tests of membership changes in running clusters: which changes are allowed, which error a refused change returns,
//! and that no data is lost.
//!
//! Responses and errors are compared with a real etcd, call by call. Clusters of real processes grow and shrink, and
//! every acknowledged write must still be there at the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::*;
use tonic::{Code, Status};

use crate::util::STEADY_WITHOUT_FSYNC;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::http::http_get;
use crate::util::leadership::Leadership;
use crate::util::metrics::Page;
use crate::util::oracle::Etcd;
use crate::util::parallel::at_once;
use crate::util::soak;
use crate::util::wait::eventually;

/// A call that changes the cluster. A list in a call contains peer URLs. A single text names a member: `"own"` is
/// the first member, `"it"` is the member that was added last, and any other text stands for an unknown id.
#[derive(Clone, Copy, Debug)]
enum Call {
    Add(&'static [&'static str]),
    Learner(&'static [&'static str]),
    Remove(&'static str),
    Update(&'static str, &'static [&'static str]),
    Promote(&'static str),
    MoveLeader(&'static str),
}

use Call::*;

/// For a cluster that grows. The usual times of a single member are too short for several.
const GROWING: &[&str] = &["--heartbeat-interval=100", "--election-timeout=1000", "--strict-reconfig-check=false"];

/// These calls are made in order on a single-member cluster. `$OWN` stands for the peer URL of the first member.
const CALLS: &[Call] = &[
    Add(&[]),
    Add(&["abc"]),
    Add(&["http://127.0.0.1"]),
    Add(&["http://127.0.0.1:1/path"]),
    Add(&["ftp://127.0.0.1:1"]),
    Add(&["$OWN"]),
    Learner(&["$OWN"]),
    Add(&["http://127.0.0.1:1", "$OWN"]),
    Promote("nobody"),
    Promote("own"),
    Remove("nobody"),
    Remove("own"),
    Update("nobody", &["http://127.0.0.1:1"]),
    MoveLeader("nobody"),
    MoveLeader("own"),
    Learner(&["http://127.0.0.1:2", " http://127.0.0.1:1"]),
    Learner(&["http://127.0.0.1:3"]),
    Add(&["http://127.0.0.1:2"]),
    Promote("it"),
    MoveLeader("it"),
    Update("own", &["http://127.0.0.1:1"]),
    Remove("it"),
    Remove("it"),
    Promote("it"),
    Update("it", &["http://127.0.0.1:4"]),
    Learner(&["http://127.0.0.1:1"]),
    Remove("it"),
    // This call adds a voter that never starts. From then on, there is no quorum.
    Add(&["http://127.0.0.1:5"]),
    Add(&["http://127.0.0.1:6"]),
    Remove("own"),
];

/// Executes a call. Returns the response or the error as text. Members are shown without their ids.
fn outcome(cluster: &Cluster, client: &Client, it: &mut u64, own: u64, call: Call) -> String {
    let own_url = cluster.members[0].peer_url();
    let urls = |urls: &[&str]| urls.iter().map(|url| url.replace("$OWN", &own_url)).collect::<Vec<String>>();
    let id = |who: &str, it: u64| match who {
        "own" => own,
        "it" => it,
        _ => 0x1234,
    };
    let members = |members: Vec<Member>| {
        let mut all: Vec<String> = members
            .iter()
            .map(|m| {
                let urls = m.peer_ur_ls.join(",").replace(&own_url, "$OWN");
                format!("{} {urls} {} learner:{}", m.name, m.client_ur_ls.len(), m.is_learner)
            })
            .collect();
        all.sort();
        all.join("; ")
    };
    let header = |header: Option<ResponseHeader>| {
        header.map_or("no header".to_owned(), |h| format!("revision {}, term {}", h.revision, h.raft_term > 0))
    };
    let mut add = |list: &[&str], is_learner: bool| {
        let answer = client.member_add(MemberAddRequest { peer_ur_ls: urls(list), is_learner })?;
        let added = answer.member.expect("the member that was added");
        *it = added.id;
        Ok(format!("{} added {} to {}", header(answer.header), members(vec![added]), members(answer.members)))
    };
    let answer: Result<String, Status> = match call {
        Add(list) => add(list, false),
        Learner(list) => add(list, true),
        Remove(who) => client
            .member_remove(MemberRemoveRequest { id: id(who, *it) })
            .map(|a| format!("{} {}", header(a.header), members(a.members))),
        Update(who, list) => client
            .member_update(MemberUpdateRequest { id: id(who, *it), peer_ur_ls: urls(list) })
            .map(|a| format!("{} {}", header(a.header), members(a.members))),
        Promote(who) => client
            .member_promote(MemberPromoteRequest { id: id(who, *it) })
            .map(|a| format!("{} {}", header(a.header), members(a.members))),
        MoveLeader(who) => client.move_leader(MoveLeaderRequest { target_id: id(who, *it) }).map(|a| header(a.header)),
    };
    answer.unwrap_or_else(|status| format!("{:?}: {}", status.code(), status.message()))
}

/// Sends a request through the log. When it is answered, raft knows that the last membership change is applied. If
/// the next change were proposed before that, etcd would drop it, and the client would wait forever. Returns false
/// if there is no quorum for the request.
pub fn settle(client: &Client) -> bool {
    let answer = client.lease_revoke(LeaseRevokeRequest { id: 1 });
    answer.expect_err("there is no such lease").code() == Code::NotFound
}

#[test]
fn calls_are_answered_as_by_etcd() {
    for strict in [true, false] {
        let play = |kind: Kind| {
            let cluster = Cluster::start_with(kind, 1, &[&format!("--strict-reconfig-check={strict}")])?;
            let client = cluster.client(0);
            let own = client.status(StatusRequest {}).expect("status").leader;
            let mut it = 0;
            // Without the strict check, the removal of the only member is left out, because an etcd crashes after
            // it. The last calls are left out too, because they would add a voter and lose the quorum.
            let calls = CALLS.iter().filter(|call| strict || !matches!(call, Remove("own")));
            let calls = calls.take(if strict { usize::MAX } else { 26 });
            let mut has_quorum = true;
            let play = |call: &Call| {
                if has_quorum && kind != Kind::Lockstepd {
                    has_quorum = settle(&client);
                }
                (*call, outcome(&cluster, &client, &mut it, own, *call))
            };
            Some(calls.map(play).collect::<Vec<_>>())
        };
        let ours = play(Kind::Lockstepd).expect("lockstepd is built");
        for etcd in [Etcd::V35, Etcd::V34] {
            let Some(theirs) = play(Kind::Etcd(etcd)) else { continue };
            let wrong: Vec<String> = ours
                .iter()
                .zip(&theirs)
                .filter(|((_, ours), (_, theirs))| ours != theirs)
                .map(|((call, ours), (_, theirs))| format!("{call:?}\n  ours:  {ours}\n  {etcd:?}:  {theirs}"))
                .collect();
            assert!(wrong.is_empty(), "strict: {strict}\n{}", wrong.join("\n"));
        }
    }
}

/// Adds a member with a request to member `at`, and starts it. `of` has the indices of the existing members. Returns
/// the index of the new member.
pub fn add(cluster: &mut Cluster, at: usize, of: &[usize], is_learner: bool) -> usize {
    let i = cluster.newcomer(of, GROWING);
    for inherited in STEADY_WITHOUT_FSYNC {
        if cluster.members[at].args_mut().iter().any(|flag| flag == inherited) {
            cluster.members[i].add_flags(&[inherited]);
        }
    }
    let peer_ur_ls = vec![cluster.members[i].peer_url()];
    eventually("add", || {
        cluster.client(at).member_add(MemberAddRequest { peer_ur_ls: peer_ur_ls.clone(), is_learner })
    });
    cluster.members[i].spawn();
    if !is_learner {
        cluster.members[i].wait_ready();
    }
    i
}

/// A client that writes continuously and records the acknowledged keys.
pub struct Writer {
    stop: Arc<AtomicBool>,
    /// The number of acknowledged writes.
    written: Arc<AtomicUsize>,
    thread: std::thread::JoinHandle<(Vec<String>, Duration)>,
}

impl Writer {
    pub fn start(urls: Arc<parking_lot::Mutex<Vec<String>>>) -> Writer {
        let stop = Arc::new(AtomicBool::new(false));
        let stopping = stop.clone();
        let written = Arc::new(AtomicUsize::new(0));
        let counted = written.clone();
        let thread = std::thread::spawn(move || {
            let (mut acknowledged, mut longest, mut last) = (Vec::new(), Duration::ZERO, Instant::now());
            let mut clients: Vec<(String, Client)> = Vec::new();
            let mut n = 0u64;
            while !stopping.load(Ordering::Relaxed) {
                let known = urls.lock().clone();
                clients.retain(|(url, _)| known.contains(url));
                for url in known {
                    if clients.iter().all(|(known, _)| *known != url) {
                        clients.push((url.clone(), Client::connect(&url)));
                    }
                }
                n += 1;
                let key = format!("k{n:08}");
                let put = PutRequest { key: key.clone().into(), value: "v".into(), ..Default::default() };
                let place = n as usize % clients.len();
                if clients[place].1.put(put).is_ok() {
                    acknowledged.push(key);
                    counted.store(acknowledged.len(), Ordering::Relaxed);
                    longest = longest.max(last.elapsed());
                    last = Instant::now();
                }
            }
            (acknowledged, longest.max(last.elapsed()))
        });
        Writer { stop, written, thread }
    }

    /// Waits until twenty more writes are acknowledged.
    pub fn progress(&self) {
        let before = self.written.load(Ordering::Relaxed);
        eventually("writes are acknowledged", || self.written.load(Ordering::Relaxed) >= before + 20);
    }

    /// Stops after at least `least` writes. Returns the keys, and the longest time without a write.
    pub fn finish(self, least: usize) -> (Vec<String>, Duration) {
        eventually(&format!("{least} writes"), || self.written.load(Ordering::Relaxed) >= least);
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the writer")
    }
}

pub fn assert_all_there(cluster: &Cluster, i: usize, acknowledged: &[String]) {
    let everything = RangeRequest { key: "k".into(), range_end: "l".into(), keys_only: true, ..Default::default() };
    let found = eventually("range", || cluster.client(i).range(everything.clone()));
    let found: std::collections::BTreeSet<String> =
        found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
    let lost: Vec<&String> = acknowledged.iter().filter(|key| !found.contains(*key)).collect();
    assert!(lost.is_empty(), "{} of {} acknowledged keys are lost: {:?}", lost.len(), acknowledged.len(), lost.first());
}

#[test]
fn a_cluster_grows_and_shrinks_under_load() {
    let mut cluster = Cluster::lockstep(1, GROWING);
    let urls = Arc::new(parking_lot::Mutex::new(vec![cluster.members[0].client_url()]));
    let writer = Writer::start(urls.clone());
    let mut alive = vec![0];
    for _ in 1..5 {
        let i = add(&mut cluster, 0, &alive.clone(), false);
        alive.push(i);
        urls.lock().push(cluster.members[i].client_url());
        writer.progress();
    }
    let listed = eventually("a list", || {
        let before = Leadership::at(&cluster.members[3].client_url());
        before.check(cluster.client(3).member_list(MemberListRequest { linearizable: true }))
    })
    .members;
    assert!(listed.len() == 5 && listed.iter().all(|m| !m.name.is_empty()), "{listed:?}");
    // While there are five or four members, the leader is removed. Then followers are removed, the first of them
    // with a request to that follower itself.
    while alive.len() > 1 {
        let (leader, removes_leader) = (cluster.leader(), alive.len() >= 4);
        let goes = alive.iter().position(|i| (*i == leader) == removes_leader).expect("a leader and a follower");
        let gone = alive.remove(goes);
        urls.lock().retain(|url| *url != cluster.members[gone].client_url());
        let id = cluster.member_id(gone);
        let asked = if alive.len() == 2 { gone } else { alive[0] };
        match cluster.client(asked).member_remove(MemberRemoveRequest { id }) {
            Ok(answer) => assert_eq!(answer.members.len(), alive.len()),
            // A removed member may exit before it can answer.
            Err(why) => assert!(asked == gone && why.code() == Code::Unavailable, "{why}"),
        }
        let status = cluster.members[gone].wait_end();
        let log = cluster.members[gone].log();
        assert!(status.success() && log.contains("permanently removed"), "{status}:\n{log}");
        // The removed member cannot start again.
        cluster.members[gone].spawn();
        let status = cluster.members[gone].wait_end();
        assert!(cluster.members[gone].log().contains("removed from the cluster"), "{status}");
        writer.progress();
    }
    let (acknowledged, longest) = writer.finish(200);
    assert_all_there(&cluster, alive[0], &acknowledged);
    // An election takes up to two seconds, and a request to a member that is being removed may hang until the
    // request times out.
    assert!(longest < Duration::from_secs(12), "no write for {longest:?}");
}

/// A new member sends its first messages to peers that may not know it as a member yet. These messages must not be
/// lost.
#[test]
fn the_first_message_of_a_new_member_is_accepted() {
    // A slow disk would make the first message time out, too.
    let mut cluster = Cluster::lockstep(1, &[GROWING, &STEADY_WITHOUT_FSYNC].concat());
    let mut members = vec![0];
    for _ in 0..3 {
        let i = add(&mut cluster, 0, &members.clone(), false);
        members.push(i);
        let log = cluster.members[i].log();
        assert!(!log.contains("failed to publish local member"), "{log}");
    }
}

#[test]
fn a_learner_serves_little_and_is_promoted() {
    let mut cluster = Cluster::lockstep(1, &[GROWING, &[STEADY]].concat());
    let put = PutRequest { key: "a".into(), value: "1".into(), ..Default::default() };
    cluster.client(0).put(put.clone()).expect("a put");
    let i = add(&mut cluster, 0, &[0], true);
    let learner = cluster.client(i);
    let range = |serializable| RangeRequest { key: "a".into(), serializable, ..Default::default() };
    let found = eventually("range", || match learner.range(range(true)) {
        Ok(found) if found.count == 0 => Err(Status::not_found("a")),
        other => other,
    });
    assert_eq!(found.count, 1);
    assert!(learner.status(StatusRequest {}).expect("status").is_learner);
    let refused = [
        learner.range(range(false)).map(drop),
        learner.put(put.clone()).map(drop),
        learner.member_list(MemberListRequest::default()).map(drop),
        learner.hash_kv(HashKvRequest::default()).map(drop),
        learner.lease_grant(LeaseGrantRequest { ttl: 10, id: 0 }).map(drop),
        learner.keep_alive(&[1]).map(drop),
        learner.move_leader(MoveLeaderRequest { target_id: 1 }).map(drop),
    ];
    for (place, answer) in refused.into_iter().enumerate() {
        let why = answer.expect_err("a learner does not serve this");
        let error = (why.code(), why.message());
        assert_eq!(error, (Code::FailedPrecondition, "etcdserver: rpc not supported for learner"), "{place}");
    }
    let (status, body) = http_get(&cluster.members[i].client_url(), "/readyz").expect("an answer");
    assert!(status == 503 && body.contains("non_learner failed: not supported for learner"), "{status} {body}");
    assert_eq!(Page::of(&cluster.members[i].client_url()).value("etcd_server_is_learner"), 1.0);

    // A learner remains a learner when its URLs are updated.
    let id = cluster.member_id(i);
    let url = cluster.members[i].peer_url();
    let peer_ur_ls = vec![url.clone(), "http://127.0.0.1:1".to_owned()];
    let list = cluster.client(0).member_update(MemberUpdateRequest { id, peer_ur_ls }).expect("an update").members;
    assert!(list.iter().any(|m| m.id == id && m.is_learner && m.peer_ur_ls.len() == 2), "{list:?}");
    cluster.client(0).member_update(MemberUpdateRequest { id, peer_ur_ls: vec![url] }).expect("an update");

    let promoted = eventually("promote", || cluster.client(0).member_promote(MemberPromoteRequest { id })).members;
    assert!(promoted.iter().all(|m| !m.is_learner), "{promoted:?}");
    assert_eq!(Page::of(&cluster.members[0].client_url()).value("etcd_server_learner_promote_successes"), 1.0);
    cluster.members[i].wait_ready();

    // The next learner is promoted through a follower.
    let j = add(&mut cluster, 0, &[0, i], true);
    let id = cluster.member_id(j);
    let leads = cluster.leader_id(0);
    let follower = [0, i].into_iter().find(|i| cluster.member_id(*i) != leads).expect("one of two follows");
    let promoted =
        eventually("promote", || cluster.client(follower).member_promote(MemberPromoteRequest { id })).members;
    assert!(promoted.len() == 3 && promoted.iter().all(|m| !m.is_learner), "{promoted:?}");
    let again = cluster.client(follower).member_promote(MemberPromoteRequest { id }).expect_err("it is a voter");
    assert_eq!(again.message(), "etcdserver: can only promote a learner member");
    let nobody = cluster.client(follower).member_promote(MemberPromoteRequest { id: 9 }).expect_err("there is none");
    assert_eq!(nobody.message(), "etcdserver: member not found");
}

#[test]
fn learners_are_promoted_automatically_with_auto_promote() {
    let flags = ["--auto-promote-learners", "--max-learners=2", "--heartbeat-interval=100", STEADY];
    let mut cluster = Cluster::lockstep(1, &flags);
    let i = cluster.newcomer(&[0], &[STEADY]);
    let learner = |url: String| MemberAddRequest { peer_ur_ls: vec![url], is_learner: true };
    let id =
        cluster.client(0).member_add(learner(cluster.members[i].peer_url())).expect("added").member.expect("it").id;
    let never = cluster.client(0).member_add(learner("http://127.0.0.1:1".to_owned())).expect("a second").member;
    let never = never.expect("it").id;
    let full = cluster.client(0).member_add(learner("http://127.0.0.1:2".to_owned())).expect_err("two are enough");
    assert_eq!(full.message(), "etcdserver: too many learner members in cluster");
    cluster.client(0).member_remove(MemberRemoveRequest { id: never }).expect("removed");
    cluster.members[i].spawn();
    eventually("the learner is promoted", || {
        let list = cluster.client(0).member_list(MemberListRequest::default());
        list.is_ok_and(|list| list.members.iter().any(|m| m.id == id && !m.is_learner))
    });
    cluster.members[i].wait_ready();
}

/// A member gets a new id each time that it is added, even with the same URL and within the same second.
#[test]
fn a_member_removed_and_added_again_has_another_id() {
    let cluster = Cluster::lockstep(1, &[]);
    let client = cluster.client(0);
    let mut ids = Vec::new();
    for _ in 0..5 {
        let request = MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
        let id = client.member_add(request).expect("a learner is added").member.expect("the one added").id;
        assert!(!ids.contains(&id), "{id:x} has been there: {ids:x?}");
        client.member_remove(MemberRemoveRequest { id }).expect("it is removed");
        ids.push(id);
    }
}

/// If a member starts with an empty data directory, it asks its peers whether they know it already. If they do, it
/// has lost its data, and stops. The first member also started with an empty directory. A member that joined later
/// knows the first member, of course. This is no sign of lost data, so the first member must accept its messages.
#[test]
fn an_initial_member_accepts_members_that_joined_under_another_leader() {
    let mut cluster = Cluster::lockstep(1, GROWING);
    add(&mut cluster, 0, &[0], false);
    let second = cluster.member_id(1);
    eventually("move", || cluster.client(0).move_leader(MoveLeaderRequest { target_id: second }));
    assert_eq!(cluster.leader_id(0), second);
    // The third member joins while the second one leads, so it has not sent anything to the first one yet.
    add(&mut cluster, 1, &[0, 1], false);
    cluster.members[1].kill();
    let client = cluster.client(0);
    let request = PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    eventually("put", || client.put(request.clone()));
    assert!(!cluster.members[0].log().contains("must not take part"), "{}", cluster.members[0].log());
}

#[test]
fn leadership_is_moved_on_demand() {
    let cluster = Cluster::lockstep(3, &[STEADY]);
    let ids: Vec<u64> = (0..3).map(|i| cluster.member_id(i)).collect();
    let leads = cluster.leader_id(0);
    let at = ids.iter().position(|id| *id == leads).expect("one leads");
    let to = ids[(at + 1) % 3];
    let refused = cluster.client((at + 1) % 3).move_leader(MoveLeaderRequest { target_id: to }).expect_err("no leader");
    assert_eq!((refused.code(), refused.message()), (Code::FailedPrecondition, "etcdserver: not leader"));
    cluster.client(at).move_leader(MoveLeaderRequest { target_id: to }).expect("moved");
    assert_eq!(cluster.leader_id((at + 1) % 3), to);
}

#[test]
fn a_member_with_wrong_flags_does_not_join() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V35)] {
        let Some(mut cluster) = Cluster::start(kind, 1) else { continue };
        let i = cluster.newcomer(&[0], &[]);
        let (old, new) = (cluster.members[0].peer_url(), cluster.members[i].peer_url());
        let mut refused = |initial: String, says: &str| {
            cluster.members[i].args_mut().push(format!("--initial-cluster={initial}"));
            cluster.members[i].spawn();
            assert!(!cluster.members[i].wait_end().success());
            let log = cluster.members[i].log();
            let last = log.lines().rev().find(|line| line.contains("\"error\"")).unwrap_or_default();
            assert!(last.contains(says), "{kind:?}, {initial}: wanted {says}\nin {last}");
        };
        refused(format!("m0={old},m1={new}"), "RemovedMemberIDs:[]}: member count is unequal");
        refused(format!("m0={old}"), "couldn't find local name \\\"m1\\\" in the initial cluster configuration");
        refused(
            format!("m0=http://127.0.0.1:1,m1={new}"),
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs",
        );
        refused(format!("m0={old},m1={old}"), "has duplicate url");
        cluster
            .client(0)
            .member_add(MemberAddRequest { peer_ur_ls: vec![new.clone()], is_learner: true })
            .expect("added");
        let mut refused = |initial: String, says: &str| {
            cluster.members[i].args_mut().push(format!("--initial-cluster={initial}"));
            cluster.members[i].spawn();
            assert!(!cluster.members[i].wait_end().success());
            let log = cluster.members[i].log();
            let last = log.lines().rev().find(|line| line.contains("\"error\"")).unwrap_or_default();
            assert!(last.contains(says), "{kind:?}, {initial}: wanted {says}\nin {last}");
        };
        refused(
            format!("m0={old},m1=http://127.0.0.1:1"),
            "RemovedMemberIDs:[]}: PeerURLs: no match found for existing member (",
        );
    }
}

/// A learner can be added only if a quorum of the members is connected. The new learner already counts as a member,
/// and as a disconnected one.
#[test]
fn a_learner_is_added_while_a_quorum_is_connected() {
    let sizes = soak::cases([(3, false), (4, true)], [(5, true)]);
    let cases = sizes.into_iter().flat_map(|size| [(Kind::Lockstepd, size), (Kind::Etcd(Etcd::V37), size)]);
    at_once(cases, |(kind, (members, is_added))| {
        let Some(mut cluster) = Cluster::start(kind, members) else { return };
        cluster.members[members - 1].kill();
        let request = MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
        let killed = Instant::now();
        // At first, any request may be refused: the members have not been connected for five seconds, and the killed
        // member may have been the leader.
        let answer = eventually("a final answer", || {
            let is_refusal_final = !is_added && killed.elapsed() > Duration::from_secs(8);
            match cluster.client(0).member_add(request.clone()) {
                Err(why) if !is_refusal_final => Err(why),
                answer => Ok(answer),
            }
        });
        match answer {
            Ok(answer) => assert!(is_added && answer.members.len() == members + 1, "{kind:?}, {members}"),
            Err(status) => {
                assert_eq!(
                    (is_added, status.message()),
                    (false, "etcdserver: unhealthy cluster"),
                    "{kind:?}, {members}"
                )
            }
        }
    });
}

#[test]
fn a_learner_that_reports_ready_is_promoted_at_the_first_try() {
    let mut cluster = Cluster::lockstep(1, &[GROWING, &[STEADY]].concat());
    let mut members = vec![0];
    for _ in 0..4 {
        let i = add(&mut cluster, 0, &members.clone(), true);
        members.push(i);
        cluster.members[i].catch_log("ready to serve client requests");
        let id = cluster.member_id(i);
        // The request goes to the leader, or to a follower that forwards it to the leader.
        let promoted = cluster.client(i / 2).member_promote(MemberPromoteRequest { id }).expect("it is ready");
        assert!(promoted.members.iter().all(|m| !m.is_learner), "{promoted:?}");
    }
}

/// A cluster with a new token can be bootstrapped although members of an old cluster still run at some of its URLs.
/// But with the old token, a member that has lost its data directory does not bootstrap a new cluster.
#[test]
fn a_new_cluster_is_bootstrapped_beside_members_of_an_old_one() {
    for kind in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)] {
        let Some(mut cluster) = Cluster::start(kind, 3) else { continue };
        let put = PutRequest { key: "old".into(), value: "v".into(), ..Default::default() };
        eventually("put", || cluster.client(0).put(put.clone()));
        let wipe = |member: &mut crate::util::cluster::Member| {
            member.kill();
            std::fs::remove_dir_all(&member.data_dir).expect("the directory goes");
        };
        wipe(&mut cluster.members[0]);
        cluster.members[0].spawn();
        assert!(!cluster.members[0].wait_end().success());
        assert!(cluster.members[0].log().contains("has already been bootstrapped"), "{kind:?}");

        if kind == Kind::Lockstepd {
            // It must not join under its old id either, because it has lost its vote and its log.
            cluster.members[0].args_mut().push("--initial-cluster-state=existing".to_owned());
            let earlier = cluster.members[0].log().len();
            cluster.members[0].spawn();
            assert!(!cluster.members[0].wait_end().success());
            assert!(cluster.members[0].log()[earlier..].contains("has already been bootstrapped"));
            cluster.members[0].args_mut().pop();

            // With another peer URL, the member has another id. But it may still be the same member, so it must not
            // start.
            let (before, old) = (cluster.members[0].args_mut().clone(), cluster.members[0].peer_url());
            let more = old.replace("127.0.0.1", "127.0.0.2");
            let args = cluster.members[0].args_mut();
            let initial = args.iter().find(|arg| arg.starts_with("--initial-cluster=")).expect("a flag");
            let initial = initial.replace(&old, &more);
            args.extend([initial, format!("--initial-advertise-peer-urls={more}")]);
            cluster.members[0].spawn();
            assert!(!cluster.members[0].wait_end().success());
            let log = cluster.members[0].log();
            assert!(log.contains("use another --initial-cluster-token, or stop the members of the old one"), "{log}");
            *cluster.members[0].args_mut() = before;
        }

        for i in 0..2 {
            if i == 1 {
                wipe(&mut cluster.members[1]);
            }
            cluster.members[i].add_flags(&["--initial-cluster-token=new"]);
            cluster.members[i].spawn();
            std::thread::sleep(Duration::from_millis(500));
        }
        (0..2).for_each(|i| cluster.members[i].wait_ready());
        let old = RangeRequest { key: "old".into(), ..Default::default() };
        assert_eq!(eventually("range", || cluster.client(1).range(old.clone())).count, 0, "{kind:?}");
        assert!(cluster.members[2].pid().is_some());
    }
}
