//! What clients notice of a failed leader or a dead link: nothing. The benchmark `failover` measures the times.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, OnceLock};
use std::thread::{scope, sleep, spawn};
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::LeaseGrantRequest;
use parking_lot::Mutex;

use crate::util::cluster::{Cluster, Kind, STEADY};
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::port::Port;
use crate::util::request::{get, put};
use crate::util::wait::eventually;

/// TCP proxies before the peer ports. They hold back the bytes between the two members of `cut`.
#[derive(Default)]
struct Proxies {
    cut: Mutex<BTreeSet<u64>>,
    ids: OnceLock<Vec<u64>>,
    /// The paths of the requests that a member was asked to pass on, without the ID of their receiver.
    relayed: Mutex<BTreeSet<String>>,
}

impl Proxies {
    fn start(cluster: &mut Cluster) -> (Arc<Proxies>, Vec<Port>) {
        let (proxies, ports) =
            (Arc::<Proxies>::default(), Vec::from_iter(cluster.members.iter().map(|_| Port::reserve())));
        for (at, port) in ports.iter().enumerate() {
            let (url, listener) = (cluster.members[at].peer_url(), TcpListener::bind(port.address()).expect("a port"));
            let flags = cluster.members.iter_mut().flat_map(|member| member.args_mut());
            flags
                .filter(|flag| flag.starts_with("--initial-"))
                .for_each(|flag| *flag = flag.replace(&url, &port.url()));
            let proxies = proxies.clone();
            spawn(move || {
                for caller in listener.incoming().flatten() {
                    let Ok(member) = TcpStream::connect(url.trim_start_matches("http://")) else { continue };
                    let proxies = proxies.clone();
                    spawn(move || proxies.connect(&caller, &member, at));
                }
            });
        }
        cluster.start_all();
        proxies.ids.get_or_init(|| (0..ports.len()).map(|at| cluster.member_id(at)).collect());
        (proxies, ports)
    }

    fn connect(&self, caller: &TcpStream, member: &TcpStream, to: usize) {
        let from = OnceLock::new();
        let pump = |mut reader: &TcpStream, mut writer: &TcpStream| {
            let mut buffer = [0; 1 << 16];
            while let Ok(count @ 1..) = reader.read(&mut buffer) {
                let text = String::from_utf8_lossy(&buffer[..count]);
                let word_after = |start| text.split_once(start)?.1.split_whitespace().next();
                if let Some(id) = word_after("x-server-from: ").and_then(|id| u64::from_str_radix(id, 16).ok()) {
                    from.get_or_init(|| id);
                }
                let path = word_after("/lockstep/relay/").and_then(|rest| rest.split_once('/'));
                self.relayed.lock().extend(path.map(|(_, path)| path.to_owned()));
                let ends = || Some(BTreeSet::from([*from.get()?, self.ids.get()?[to]]));
                while ends().is_some_and(|ends| ends == *self.cut.lock()) {
                    sleep(Duration::from_millis(20));
                }
                if writer.write_all(&buffer[..count]).is_err() {
                    break;
                }
            }
            let _ = (reader.shutdown(Shutdown::Both), writer.shutdown(Shutdown::Both));
        };
        scope(|scope| {
            scope.spawn(|| pump(caller, member));
            pump(member, caller);
        });
    }
}

fn version(cluster: &Cluster, at: usize, key: &str) -> i64 {
    cluster.client(at).range(get(key)).expect("a read").kvs.first().map_or(0, |kv| kv.version)
}

#[test]
fn a_killed_leader_is_replaced_without_an_election_timeout() {
    let mut cluster = Cluster::lockstep(3, &[STEADY]);
    let leader = cluster.leader();
    let followers = [1, 2].map(|step| (leader + step) % 3);
    for at in followers {
        cluster.members[at].add_flags(&["--election-timeout=50000"]);
        cluster.members[at].restart();
    }
    // Connections that have ended just before would make the followers suspect the network.
    sleep(Duration::from_secs(2));
    cluster.members[leader].kill();
    let killed = Instant::now();
    followers.iter().for_each(|at| drop(cluster.client(*at).put(put("a", "1")).expect("a put")));
    assert!(killed.elapsed() < Duration::from_secs(45), "an election timeout has passed");
    assert_eq!(version(&cluster, followers[0], "a"), 2);
}

#[test]
fn writes_to_a_frozen_leader_are_applied_once_or_time_out_as_the_flag_says() {
    let mut cluster = Cluster::lockstep(3, &[STEADY]);
    let leader = cluster.leader();
    let [patient, plain] = [1, 2].map(|step| (leader + step) % 3);
    cluster.members[plain].add_flags(&["--propose-again=false"]);
    cluster.members[plain].restart();
    let clients = [patient, plain].map(|at| cluster.client(at));
    clients.iter().for_each(|client| _ = client.set("before", "1"));
    cluster.members[leader].signal(libc::SIGSTOP);
    eventually("the leader has stopped", || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster.members[leader].pid()?)).ok()?;
        stat.contains(") T ").then_some(())
    });
    scope(|scope| {
        scope.spawn(|| clients[0].put(put("again", "1")).expect("a put"));
        let refused = clients[1].put(put("lost", "1")).expect_err("nobody proposes it again");
        assert_eq!(refused.message(), "etcdserver: request timed out");
    });
    assert_eq!(Page::of(&cluster.members[patient].client_url()).value("lockstep_proposals_repeated_total"), 1.0);
    // The former leader now reads the first copy.
    cluster.members[leader].signal(libc::SIGCONT);
    cluster.set(leader, "after", "1");
    assert_eq!(version(&cluster, leader, "again"), 1);
}

#[test]
fn a_member_without_a_link_to_its_leader_serves_through_the_third() {
    let flags = [STEADY, "--snapshot-count=10", "--snapshot-catchup-entries=1"];
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &flags).expect("lockstepd is built");
    let (proxies, _ports) = Proxies::start(&mut cluster);
    let leader = cluster.leader();
    let [far, via] = [1, 2].map(|step| (leader + step) % 3);
    let [leader_id, far_id, via_id] = [leader, far, via].map(|at| cluster.member_id(at));
    let (client, url, term) = (cluster.client(far), cluster.members[far].client_url(), cluster.status(far).raft_term);
    let lease = client.lease_grant(LeaseGrantRequest { ttl: 600, id: 0 }).expect("a lease").id;
    let asked = http_get(&cluster.members[via].peer_url(), &format!("/lockstep/relay/{leader_id:x}/lockstep/snapshot"));
    assert_eq!(asked.map(|(status, _)| status), Some(403));

    *proxies.cut.lock() = BTreeSet::from([leader_id, far_id]);
    client.put(put("a", "1")).expect("a put that has begun on the dead link");
    assert_eq!(client.keep_alive(&[lease]).expect("a keep-alive")[0].ttl, 600);
    assert_eq!(Page::of(&url).value(&format!("lockstep_peer_relayed{{To=\"{leader_id:x}\",Via=\"{via_id:x}\"}}")), 1.0);
    let page = http_get(&url, "/status").expect("a page").1;
    assert!(page.contains(&format!("The direct link to m{leader} is dead, and m{via} relays.")), "{page}");

    // The leader keeps its log for a member until that has been silent for an election timeout.
    cluster.members[far].kill();
    (0..70).for_each(|_| (cluster.set(leader, "b", "1"), sleep(Duration::from_millis(100))).0);
    cluster.members[far].restart();
    cluster.members[far].wait_for_log("applied snapshot of the leader");
    assert_eq!(Vec::from_iter(proxies.relayed.lock().clone()), ["leases", "lockstep/snapshot", "raft/snapshot"]);

    proxies.cut.lock().clear();
    for at in [far, leader] {
        Page::when(&cluster.members[at].client_url(), "no detour", |page| page.sum("lockstep_peer_relayed") == 0.0);
    }
    assert_eq!((version(&cluster, far, "a"), cluster.status(far).raft_term), (1, term));
}
