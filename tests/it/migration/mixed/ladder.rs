//! Moves a live cluster from etcd to Lockstep and back, one member at a time. Clients write, watch and hold a lease all
//! the time. They lose no acknowledged write and no event, and only the streams of the exchanged member end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::*;
use lockstep_host::client::credentials::Identity;
use lockstep_host::client::lease::keep_alive;
use lockstep_host::client::watch::{Watched, Watches};
use lockstep_host::client::{Client, Retry, cluster, lease, maintenance};
use lockstep_host::net::tls;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tonic::{Status, Streaming};

use crate::migration::in_place::{die_at, named_etcd, starts};
use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::leadership::Leadership;
use crate::util::load::{Load, client};
use crate::util::oracle::Etcd;
use crate::util::skip::soak_only;
use crate::util::soak;
use crate::util::wait::{PATIENCE, eventually, eventually_async};

/// The TTL of the lease that is held during the whole move.
const TTL_S: i64 = 15;
/// The longest time without an acknowledged write. An etcd answers a write that is lost with its leader only after 7 s,
/// and there may be several on a busy machine.
const GAP_MAX: Duration = Duration::from_secs(40);

/// A cluster of three members on its way, with its clients.
struct Move {
    cluster: Cluster,
    load: Load,
    client: Client,
    /// One watch on a stream of its own for each member.
    streams: Vec<Stream>,
    /// Receives every event, through any member.
    events: UnboundedReceiver<Watched>,
    watches: Watches,
    held: UnboundedReceiver<LeaseKeepAliveResponse>,
    authority: Option<Authority>,
}

/// A watch that must last until its member is stopped.
struct Stream {
    may_end: Arc<AtomicBool>,
    task: JoinHandle<Result<(), String>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kills {
    /// After an exchange, the leader and a follower are killed and started again.
    Yes,
    No,
}

impl Move {
    /// Starts three etcds with their clients; `None` if this release is not installed. With `is_secured`, they have
    /// TLS between all parties, and users.
    fn start(release: Etcd, is_secured: bool) -> Option<Move> {
        let mut cluster = Cluster::prepare(Kind::Etcd(release), 3, &[])?;
        let authority = is_secured.then(Authority::new);
        let tls = authority.as_ref().map(|authority| {
            let hosts = ["localhost", "127.0.0.1"];
            let common = authority.issue("member", &hosts);
            cluster.members.iter_mut().for_each(|member| member.secure(&common));
            let common = authority.issue("client", &[]);
            Arc::new(tls::Client::new(tls::ClientSettings { common, ..Default::default() }).expect("certificates"))
        });
        cluster.start_all();
        let mut client = client(cluster.members.iter().map(|member| member.client_url()).collect(), tls);
        let mut load = Load::new();
        if is_secured {
            client.settings.identity = Identity::new(Some(("root".to_owned(), "secret".to_owned())));
            load.runtime.block_on(enable_users(&client));
            load.runtime.block_on(client.log_in()).expect("a login");
        }
        let (held, watches) = load.runtime.block_on(async {
            let id = client.lease_grant_until(client.deadline(), TTL_S).await.expect("a lease").id;
            let put = PutRequest { key: "held".into(), lease: id, ..Default::default() };
            client.put_until(client.deadline(), put).await.expect("a put");
            (keep_alive(&client, id), Watches::of(&client))
        });
        let events = watches.watch(from(1));
        let writer = client.clone();
        load.write("w", move || writer.clone());
        let mut moved = Move { cluster, load, client, streams: Vec::new(), events, watches, held, authority };
        moved.streams = (0..3).map(|i| moved.open_stream(i)).collect();
        Some(moved)
    }

    fn open_stream(&self, i: usize) -> Stream {
        let client = self.client.at(&self.cluster.members[i].client_url());
        let may_end = Arc::new(AtomicBool::new(false));
        let is_expected = may_end.clone();
        let (begun, has_begun) = std::sync::mpsc::channel();
        let task = self.load.runtime.spawn(async move {
            let why = match watch(&client).await {
                Err(status) => status.to_string(),
                Ok(mut answers) => {
                    let _ = begun.send(());
                    loop {
                        match answers.message().await {
                            Ok(Some(answer)) if answer.canceled => break answer.cancel_reason,
                            Ok(Some(_)) => {}
                            Ok(None) => break "the stream has ended".to_owned(),
                            Err(status) => break status.to_string(),
                        }
                    }
                }
            };
            if is_expected.load(Ordering::Relaxed) { Ok(()) } else { Err(format!("a watch of member {i}: {why}")) }
        });
        if has_begun.recv_timeout(PATIENCE).is_err() {
            panic!("no watch on member {i}: {:?}", self.load.runtime.block_on(task));
        }
        Stream { may_end, task }
    }

    /// Ends the member's process with `stop`, and lets `change` do something before the next start.
    fn interrupt(&mut self, i: usize, stop: impl FnOnce(&mut Cluster), change: impl FnOnce(&mut Cluster)) {
        self.streams[i].may_end.store(true, Ordering::Relaxed);
        stop(&mut self.cluster);
        change(&mut self.cluster);
        self.cluster.members[i].spawn();
        self.cluster.members[i].wait_ready();
        let next = self.open_stream(i);
        let ended = std::mem::replace(&mut self.streams[i], next);
        self.load.runtime.block_on(ended.task).expect("a watcher does not panic").expect("it was to end");
    }

    /// Makes the member run the program of `kind`, on a data directory that `lockstepctl` has converted.
    fn exchange(&mut self, i: usize, kind: Kind) {
        let old = self.cluster.members[i].data_dir.clone();
        let new = old.with_extension(if kind == Kind::Lockstepd { "lockstep" } else { "back" });
        if let (Kind::Lockstepd, 1, Some(authority)) = (kind, i, &self.authority) {
            let file = |name: &str| authority.dir.path().join(name).display().to_string();
            let [ca, cert, key] = [file("ca.pem"), file("client.pem"), file("client-key.pem")];
            let url = self.cluster.members[i].client_url();
            let words = ["--endpoints", &url, "--cacert", &ca, "--cert", &cert, "--key", &key, "--user", "root:secret"];
            let mut program = Ctl::within(self.cluster.dir()).command("");
            program.args(words).args(["import", "--prepare", "--data-dir"]).arg(&new);
            let done = program.output().expect("the program runs");
            assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        }
        let change = |cluster: &mut Cluster| {
            match kind {
                Kind::Lockstepd => drop(super::import(&old, &new)),
                Kind::Etcd(_) => super::export(&old, &new),
            }
            cluster.members[i].switch_to(kind, &new);
        };
        self.interrupt(i, |cluster| _ = cluster.members[i].terminate(), change);
        self.load.progress(10);
        self.compare(&format!("member {i} is now {kind:?}"));
    }

    /// Changes nothing but the program. Its first two starts are killed at the changes of names with these numbers.
    fn adopt(&mut self, i: usize, deaths: [usize; 2]) {
        let ours = named_etcd(self.cluster.dir());
        let change = |cluster: &mut Cluster| {
            let member = &mut cluster.members[i];
            member.run_as(&ours);
            for change in deaths {
                die_at(member, change);
                assert!(!starts(member), "it has outlived change {change}");
            }
            die_at(member, 0);
        };
        self.interrupt(i, |cluster| _ = cluster.members[i].terminate(), change);
        self.load.progress(10);
        self.compare(&format!("member {i} has adopted its directory"));
    }

    /// Does what a pod does whose init container leads back to etcd.
    fn return_in_place(&mut self, i: usize, release: Etcd) {
        let change = |cluster: &mut Cluster| {
            let dir = cluster.members[i].data_dir.clone();
            super::export(&dir, &dir);
            cluster.members[i].switch_to(Kind::Etcd(release), &dir);
        };
        self.interrupt(i, |cluster| _ = cluster.members[i].terminate(), change);
        self.load.progress(10);
        self.compare(&format!("member {i} is an etcd again"));
    }

    /// Kills the leader and a follower, one after the other.
    fn kill(&mut self) {
        for is_leader in [true, false] {
            let leader = self.leader();
            let i = (0..3).find(|i| (*i == leader) == is_leader).expect("there are three members");
            self.interrupt(i, |cluster| cluster.members[i].kill(), |_| ());
            self.load.progress(10);
        }
        self.compare("members were killed");
    }

    fn leader(&self) -> usize {
        let leads = |i: &usize| self.status(*i).is_some_and(|status| status.leader == own_id(&status));
        eventually("a member leads", || (0..3).find(leads))
    }

    fn status(&self, i: usize) -> Option<StatusResponse> {
        let client = self.client.at(&self.cluster.members[i].client_url());
        let ask = async |channel, request| maintenance(channel).status(request).await;
        self.load.runtime.block_on(client.call(client.deadline(), Retry::Yes, StatusRequest {}, ask)).ok()
    }

    /// Checks that all members have the same data, leases and members.
    fn compare(&self, when: &str) {
        let newest = RangeRequest { key: "held".into(), ..Default::default() };
        let clients = || self.cluster.members.iter().map(|member| self.client.at(&member.client_url()));
        self.load.runtime.block_on(async {
            let mut revision = i64::MAX;
            for (member, client) in self.cluster.members.iter().zip(clients()) {
                // A linearizable read waits until the member has applied all that is committed.
                let found = eventually_async(when, async || {
                    let before = Leadership::at(&member.metrics_url());
                    before.check(client.range_until(client.deadline(), newest.clone()).await)
                })
                .await;
                revision = revision.min(found.header.unwrap_or_default().revision);
            }
            let mut first = None;
            for client in clients() {
                let hash = async |channel, request| maintenance(channel).hash_kv(request).await;
                let hash = client.call(client.deadline(), Retry::Yes, HashKvRequest { revision }, hash).await;
                let leases = async |channel, request| lease(channel).lease_leases(request).await;
                let leases = client.call(client.deadline(), Retry::Yes, LeaseLeasesRequest {}, leases).await;
                let members = async |channel, request| cluster(channel).member_list(request).await;
                let asked = MemberListRequest { linearizable: true };
                let members = client.call(client.deadline(), Retry::Yes, asked, members).await;
                let mut members = members.expect(when).members;
                members.sort_by_key(|member| member.id);
                let state = (hash.expect(when).hash, leases.expect(when).leases, members);
                assert_eq!(*first.get_or_insert_with(|| state.clone()), state, "{when}, at revision {revision}");
            }
        });
    }

    /// Ends the clients, and checks what they have seen.
    fn finish(mut self) {
        assert!(!self.held.is_closed(), "the lease was lost");
        let runtime = &self.load.runtime;
        for stream in &self.streams {
            assert!(!stream.task.is_finished(), "a watch has ended");
            stream.task.abort();
        }
        let get = RangeRequest { key: "w/".into(), range_end: "w0".into(), ..Default::default() };
        let held = RangeRequest { key: "held".into(), ..Default::default() };
        let held = runtime.block_on(self.client.range_until(self.client.deadline(), held)).expect("a range");
        assert_eq!(held.count, 1, "the lease has expired");
        let writes = self.load.stop();
        let runtime = &self.load.runtime;
        let found = runtime.block_on(self.client.range_until(self.client.deadline(), get)).expect("a range");
        let keys: Vec<String> = found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
        let lost: Vec<_> = writes.acknowledged.iter().filter(|key| !keys.contains(key)).collect();
        assert!(lost.is_empty(), "acknowledged, but lost: {lost:?}");
        assert!(writes.longest_gap < GAP_MAX, "no write for {:?}", writes.longest_gap);
        // Every write is seen once, in order.
        let newest = found.header.unwrap_or_default().revision;
        let mut seen = 0;
        while seen < newest {
            let next = runtime.block_on(async { tokio::time::timeout(GAP_MAX, self.events.recv()).await });
            let watched = next.expect("the watch goes on").expect("it does not end");
            // As in etcd's client, a watch ends if an election takes very long.
            if watched.error.as_deref() == Some("etcdserver: no leader") {
                self.events = self.watches.watch(from(seen + 1));
                continue;
            }
            assert_eq!(watched.error, None);
            for event in watched.events {
                let revision = event.kv.unwrap_or_default().mod_revision;
                assert!(seen == 0 || revision == seen + 1, "revision {revision} came after {seen}");
                seen = revision;
            }
        }
        println!("{} writes, {} without an answer", writes.acknowledged.len(), writes.failures.len());
        println!("the longest time without a write: {:?}", writes.longest_gap);
    }
}

/// Watches all keys on a stream of its own. A member that was restarted knows no tokens.
async fn watch(client: &Client) -> Result<Streaming<WatchResponse>, Status> {
    loop {
        let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(everything())) };
        let requests = tokio_stream::once(create).chain(tokio_stream::pending());
        let mut watches = WatchClient::new(client.connection().await.service);
        let begin = async {
            let mut answers = watches.watch(requests).await?.into_inner();
            match answers.message().await? {
                Some(created) if !created.canceled => Ok(answers),
                refused => Err(Status::unauthenticated(refused.unwrap_or_default().cancel_reason)),
            }
        };
        match begin.await {
            Ok(answers) => return Ok(answers),
            Err(refusal) => client.log_in_again(refusal).await?,
        }
    }
}

fn everything() -> WatchCreateRequest {
    WatchCreateRequest { key: b"\0".into(), range_end: b"\0".into(), ..Default::default() }
}

fn from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..everything() }
}

fn own_id(status: &StatusResponse) -> u64 {
    status.header.as_ref().map_or(0, |header| header.member_id)
}

async fn enable_users(client: &Client) {
    use lockstep::proto::etcdserverpb::auth_client::AuthClient;
    let mut auth = AuthClient::new(client.connection().await.service);
    let (name, password) = ("root".to_owned(), "secret".to_owned());
    auth.user_add(AuthUserAddRequest { name, password, ..Default::default() }).await.expect("a user");
    let grant = AuthUserGrantRoleRequest { user: "root".to_owned(), role: "root".to_owned() };
    auth.user_grant_role(grant).await.expect("a role");
    auth.auth_enable(AuthEnableRequest {}).await.expect("users are on");
}

/// Exchanges all members for Lockstep and back.
fn up_and_down(release: Etcd, is_secured: bool, kills: Kills) {
    let Some(mut moved) = Move::start(release, is_secured) else { return };
    // The fixed set kills members once in each direction, while the cluster is mixed.
    let with_kills = soak::cases([1, 3], [0, 2, 4, 5]);
    for (step, kind) in [Kind::Lockstepd, Kind::Etcd(release)].into_iter().flat_map(|kind| [kind; 3]).enumerate() {
        // As the manual says, the leader comes last.
        let leader = moved.leader();
        let is_old = |i: &usize| !moved.cluster.members[*i].runs(kind);
        let next = (0..3).filter(is_old).min_by_key(|i| *i == leader).expect("a member is left");
        moved.exchange(next, kind);
        if kills == Kills::Yes && with_kills.contains(&step) {
            moved.kill();
        }
    }
    moved.finish();
}

fn there_and_back_in_place(release: Etcd, is_secured: bool) {
    let Some(mut moved) = Move::start(release, is_secured) else { return };
    // While the new files are built, while they move, and after the store has been replaced.
    [[5, 3], [11, 2], [16, 2]].into_iter().enumerate().for_each(|(i, deaths)| moved.adopt(i, deaths));
    (0..3).for_each(|i| moved.return_in_place(i, release));
    moved.finish();
}

#[test]
fn a_live_etcd_3_5_changes_its_program_alone() {
    let Some(()) = soak_only() else { return };
    there_and_back_in_place(Etcd::V35Newest, false);
}

#[test]
fn a_live_etcd_3_6_changes_its_program_alone() {
    let Some(()) = soak_only() else { return };
    there_and_back_in_place(Etcd::V36, true);
}

#[test]
fn a_live_etcd_3_7_changes_its_program_alone() {
    there_and_back_in_place(Etcd::V37, false);
}

/// This release can lose data by itself when it is killed.
#[test]
fn a_live_etcd_3_5_1_moves_to_lockstep_and_back() {
    up_and_down(Etcd::V35, false, Kills::No);
}

#[test]
fn a_live_etcd_3_5_moves_with_users_and_tls_while_members_are_killed() {
    let Some(()) = soak_only() else { return };
    up_and_down(Etcd::V35Newest, true, Kills::Yes);
}

#[test]
fn a_live_etcd_3_6_moves_with_users_and_tls_while_members_are_killed() {
    let Some(()) = soak_only() else { return };
    up_and_down(Etcd::V36, true, Kills::Yes);
}

#[test]
fn a_live_etcd_3_7_moves_with_users_and_tls_while_members_are_killed() {
    up_and_down(Etcd::V37, true, Kills::Yes);
}
