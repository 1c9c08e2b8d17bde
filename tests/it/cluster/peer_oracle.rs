//! Tests the peer transport with a real etcd (3.5.1 and 3.4.23) as the peer. The test acts as the second of two
//! members. It responds to etcd's vote requests and appends, then takes over the leadership and writes to etcd's
//! log. This shows that the transport speaks etcd's protocol.

use std::process::Command;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use lockstep::proto::etcdserverpb::InternalRaftRequest;
use lockstep::proto::raftpb::{Entry, Message, MessageType};
use lockstep_host::net::dialer::Dialer;
use lockstep_server::peer::{
    Chunks, Config, Handler, Taking, Timeouts, Transport, get_cluster_from_peers, get_version,
};
use prost::Message as _;
use sha1::{Digest, Sha1};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;

use crate::cluster::peer::{raw, request};
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::wait::PATIENCE;

const TOKEN: &str = "etcd-cluster";

struct Inbox(UnboundedSender<Message>);

impl Handler for Inbox {
    fn message(&self, message: Message) {
        let _ = self.0.send(message);
    }
    fn unreachable(&self, _: u64) {}
    fn snapshot_status(&self, _: u64, _: bool) {}
    fn open_snapshot(&self, _: u64) -> Option<Chunks> {
        None
    }
    fn snapshot(&self, _: Message, _: Chunks) -> Taking<'_> {
        Box::pin(std::future::ready(Err("none is taken here".into())))
    }
    fn members_json(&self) -> Vec<u8> {
        b"[]".to_vec()
    }
    fn version_json(&self) -> Vec<u8> {
        br#"{"etcdserver":"3.7.1","etcdcluster":"not_decided"}"#.to_vec()
    }
    fn is_removed(&self, _: u64) -> bool {
        false
    }
}

fn first_eight(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(Sha1::digest(bytes)[..8].try_into().expect("eight bytes"))
}

/// A minimal raft member: it votes, accepts appends, and leads for a moment.
struct FakeMember {
    us: u64,
    etcd: u64,
    transport: Transport,
    inbox: UnboundedReceiver<Message>,
    log: Vec<Entry>,
    seen: Vec<MessageType>,
}

impl FakeMember {
    fn reply(&self, kind: MessageType, term: u64) -> Message {
        Message {
            r#type: Some(kind as i32),
            to: Some(self.etcd),
            from: Some(self.us),
            term: Some(term),
            ..Message::default()
        }
    }

    /// Responds to etcd as a follower, until `done` returns true for a message. Returns that message.
    async fn follow(&mut self, what: &str, mut done: impl FnMut(&Message, &[Entry]) -> bool) -> Message {
        let started = Instant::now();
        loop {
            let left = PATIENCE.saturating_sub(started.elapsed());
            let message = match timeout(left, self.inbox.recv()).await {
                Ok(Some(message)) => message,
                _ => panic!("waited too long for {what}; seen {:?}", self.seen),
            };
            assert_eq!((message.to(), message.from()), (self.us, self.etcd));
            use MessageType::*;
            self.seen.push(message.r#type());
            let answer = match message.r#type() {
                MsgPreVote => Some(self.reply(MsgPreVoteResp, message.term())),
                MsgVote => Some(self.reply(MsgVoteResp, message.term())),
                MsgHeartbeat => {
                    let answer = self.reply(MsgHeartbeatResp, message.term());
                    Some(Message { context: message.context.clone(), ..answer })
                }
                MsgApp => {
                    self.log.truncate(message.index() as usize);
                    self.log.extend(message.entries.iter().cloned());
                    let last = self.log.last().map_or(0, |e| e.index());
                    Some(Message { index: Some(last), ..self.reply(MsgAppResp, message.term()) })
                }
                _ => None,
            };
            self.transport.send(answer.into_iter().collect());
            if done(&message, &self.log) {
                return message;
            }
        }
    }

    /// Sends an append as the leader, and waits until etcd has acknowledged all of its entries.
    async fn append(&mut self, term: u64, previous: &Entry, entries: Vec<Entry>, commit: u64) {
        let last = entries.last().map_or(previous.index(), |e| e.index());
        let append = Message {
            log_term: Some(previous.term()),
            index: Some(previous.index()),
            entries,
            commit: Some(commit),
            ..self.reply(MessageType::MsgApp, term)
        };
        self.transport.send(vec![append]);
        let answer = self.follow("an answer to our append", |m, _| m.r#type() == MessageType::MsgAppResp).await;
        assert!(!answer.reject(), "{answer:?}");
        assert_eq!((answer.index(), answer.term()), (last, term));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_etcd_3_5_accepts_us_as_a_member() {
    check(Etcd::V35, "3.5.1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_real_etcd_3_4_accepts_us_as_a_member() {
    check(Etcd::V34, "3.4.23").await;
}

async fn check(release: Etcd, version: &str) {
    let Some(etcdctl) = release.program("etcdctl") else { return };
    let flags = ["--name=real", "--heartbeat-interval=50", "--election-timeout=3000", "--pre-vote", "--logger=zap"];
    let Some(mut launcher) = Cluster::prepare(Kind::Etcd(release), 1, &flags) else { return };
    let etcd = &mut launcher.members[0];
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let our_url = format!("http://{}", listener.local_addr().expect("address"));
    let (client, peer) = (etcd.client_url(), etcd.peer_url());
    let etcd_id = first_eight(format!("{peer}{TOKEN}").as_bytes());
    let our_id = first_eight(format!("{our_url}{TOKEN}").as_bytes());
    let mut ids = [etcd_id, our_id];
    ids.sort_unstable();
    let cluster_id = first_eight(&ids.map(u64::to_be_bytes).concat());

    let (sender, inbox) = unbounded_channel();
    let config = Config {
        member_id: our_id,
        cluster_id,
        server_version: "3.7.1".into(),
        min_cluster_version: "3.0.0".into(),
        peer_urls: vec![our_url.clone()],
        max_message_bytes: 64 << 20,
        max_connections: 100,
        dialer: Dialer::default(),
        timeouts: Timeouts::default(),
    };
    let transport = Transport::new(config, Arc::new(Inbox(sender)));
    transport.add_peer(etcd_id, vec![peer.clone()]);
    let serving = transport.clone();
    tokio::spawn(async move { serving.serve(listener.into(), std::future::pending()).await });
    etcd.add_flags(&["--initial-cluster", &format!("real={peer},ours={our_url}"), "--initial-cluster-token", TOKEN]);
    etcd.spawn();

    // The log of a new cluster begins with an entry for each member. Every member creates these entries itself.
    let bootstrap = |index| Entry { term: Some(1), index: Some(index), ..Entry::default() };
    let (log, seen) = (vec![bootstrap(1), bootstrap(2)], Vec::new());
    let mut fake = FakeMember { us: our_id, etcd: etcd_id, transport: transport.clone(), inbox, log, seen };
    // etcd campaigns, gets the vote of the fake member, and sends heartbeats as the leader.
    fake.follow("a heartbeat of a leader", |m, _| m.r#type() == MessageType::MsgHeartbeat).await;
    assert!(fake.seen.contains(&MessageType::MsgPreVote) && fake.seen.contains(&MessageType::MsgVote));
    assert!(transport.active_since(etcd_id).is_some());

    // Keys are put with `etcdctl`. Each put is committed when the fake member acknowledges its entry, which arrives
    // on the msgappv2 stream.
    let mut puts = Vec::new();
    for n in 0..20 {
        let mut put = Command::new(&etcdctl);
        put.args(["--dial-timeout=30s", "--command-timeout=30s"]);
        put.env("ETCDCTL_API", "3").args(["--endpoints", &client, "put", "key", &format!("value-{n}")]);
        let put = tokio::task::spawn_blocking(move || put.output().expect("etcdctl runs"));
        let value = format!("value-{n}");
        fake.follow("the put's entry", |_, log| log.iter().rev().take(3).any(|e| put_value(e) == value)).await;
        puts.push(put);
    }
    let mut done = 0;
    for mut put in puts {
        let output = loop {
            tokio::select! {
                output = &mut put => break output.expect("etcdctl ran"),
                _ = fake.follow("heartbeats", |_, _| true) => {}
            }
        };
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        done += 1;
    }
    assert_eq!(done, 20);
    assert!(fake.log.iter().enumerate().all(|(i, e)| e.index() == i as u64 + 1), "the log has no gaps");

    // According to etcd's log, the streams in both directions are connected.
    let log = etcd.log();
    for stream in ["stream-writer-type\":\"stream Message", "stream-writer-type\":\"stream MsgApp v2"]
        .into_iter()
        .chain(["stream-reader-type\":\"stream Message", "stream-reader-type\":\"stream MsgApp v2"])
    {
        let line = |l: &str| l.contains("established TCP streaming connection with remote peer") && l.contains(stream);
        assert!(log.lines().any(line), "no {stream} in\n{log}");
    }

    // These are the requests that a member sends when it bootstraps, and when it monitors the versions of its
    // peers.
    let cluster =
        get_cluster_from_peers(&Dialer::default(), std::slice::from_ref(&peer), PATIENCE).await.expect("its members");
    assert_eq!(cluster.cluster_id, cluster_id);
    let real = cluster.members.iter().find(|m| m.id == etcd_id).expect("etcd itself");
    assert_eq!((real.name.as_str(), &real.peer_urls, &real.client_urls), ("real", &vec![peer.clone()], &vec![client]));
    assert_eq!(
        get_version(&Dialer::default(), std::slice::from_ref(&peer), PATIENCE).await.expect("its version").server,
        version
    );

    // The fake member becomes the leader. Its vote request claims a leadership transfer, because etcd ignores other
    // vote requests while there is a leader. Then the etcd accepts appends in both forms that msgappv2 has.
    let last = fake.log.last().cloned().expect("entries");
    let term = last.term() + 1;
    let campaign = Message {
        index: last.index.map(|i| i + 10),
        log_term: last.term,
        context: Some(Bytes::from_static(b"CampaignTransfer")),
        ..fake.reply(MessageType::MsgVote, term)
    };
    transport.send(vec![campaign]);
    let vote = fake.follow("its vote", |m, _| m.r#type() == MessageType::MsgVoteResp).await;
    assert!(!vote.reject() && vote.term() == term, "{vote:?}");
    let entry = |index: u64| Entry { r#type: Some(0), term: Some(term), index: Some(index), data: None };
    let (first, next) = (entry(last.index() + 1), entry(last.index() + 2));
    fake.append(term, &last, vec![first.clone()], last.index()).await;
    fake.append(term, &first, vec![next.clone(), entry(next.index() + 1)], first.index()).await;
    fake.append(term, &entry(next.index() + 1), vec![], next.index() + 1).await;
    transport.send(vec![Message {
        commit: Some(next.index() + 1),
        context: Some(Bytes::from_static(b"read")),
        ..fake.reply(MessageType::MsgHeartbeat, term)
    }]);
    let beat = fake.follow("its heartbeat", |m, _| m.r#type() == MessageType::MsgHeartbeatResp).await;
    assert_eq!(beat.context(), b"read");

    check_same_answers(&peer, etcd_id, &our_url, our_id, cluster_id).await;
    transport.stop();
}

fn put_value(entry: &Entry) -> String {
    let request = InternalRaftRequest::decode(entry.data()).unwrap_or_default();
    request.put.map(|put| String::from_utf8_lossy(&put.value).into_owned()).unwrap_or_default()
}

/// Sends the same requests to etcd and to the test's transport. Compares status, body, and all headers except the
/// date and the server's version.
async fn check_same_answers(etcd_url: &str, etcd_id: u64, our_url: &str, our_id: u64, cluster_id: u64) {
    let stream = |from: &str| format!("GET /raft/stream/message/{from}");
    type Case = (String, Vec<(&'static str, &'static str)>, &'static [u8]);
    let cases: Vec<Case> = vec![
        ("POST /raft".into(), vec![("X-Server-Version", "2.3.0")], b"x"),
        ("POST /raft".into(), vec![("X-Server-Version", "")], b"x"),
        ("POST /raft".into(), vec![("X-Min-Cluster-Version", "9.0.0")], b"x"),
        ("POST /raft".into(), vec![("X-Etcd-Cluster-ID", "1")], b"x"),
        ("POST /raft".into(), vec![("X-Etcd-Cluster-ID", "")], b"x"),
        ("POST /raft".into(), vec![], b"garbage"),
        ("GET /raft".into(), vec![], b""),
        ("POST /raft/snapshot".into(), vec![("X-Etcd-Cluster-ID", "1")], b"x"),
        ("GET /raft/snapshot".into(), vec![], b""),
        (stream("1"), vec![("X-Server-Version", "2.0.0")], b""),
        (stream("1"), vec![("X-Etcd-Cluster-ID", "1")], b""),
        (stream("1"), vec![], b""),
        (stream("1"), vec![("X-Raft-To", "5")], b""),
        (stream("zz"), vec![], b""),
        (stream("1/2"), vec![], b""),
        ("GET /raft/stream/other/1".into(), vec![], b""),
        ("POST /raft/stream/message/1".into(), vec![], b""),
        ("GET /raft/other".into(), vec![], b""),
        ("GET /nothing".into(), vec![], b""),
        ("POST /members".into(), vec![], b""),
        ("GET /members/1".into(), vec![], b""),
        ("POST /version".into(), vec![], b""),
    ];
    for (line, but, body) in cases {
        let mut answers = Vec::new();
        for (url, id) in [(etcd_url, etcd_id), (our_url, our_id)] {
            let request = request(&line, &format!("{cluster_id:x}"), &format!("{id:x}"), &but, body);
            answers.push(comparable(&raw(url.trim_start_matches("http://"), &request).await));
        }
        assert_eq!(answers[0], answers[1], "{line} {but:?}: etcd's answer, then ours");
    }
}

fn comparable(answer: &str) -> Vec<String> {
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((answer, ""));
    let mut lines: Vec<_> = head.lines().map(str::to_lowercase).collect();
    lines.retain(|line| !line.starts_with("date:") && !line.starts_with("x-server-version:"));
    lines.sort();
    lines.push(body.to_owned());
    lines
}
