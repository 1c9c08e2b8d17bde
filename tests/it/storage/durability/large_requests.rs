//! Every API refuses requests that are larger than the maximum log entry, even if `--max-request-bytes` allows
//! them.

use std::io::{Read, Write};
use std::net::TcpStream;

use lockstep::proto::etcdserverpb::cluster_client::ClusterClient;
use lockstep::proto::etcdserverpb::{MemberAddRequest, PutRequest, RangeRequest};
use lockstep_core::wal::{MAX_DATA_BYTES, MAX_RECORD_BYTES};
use lockstep_proto::raftpb::{Entry, Message, MessageType};
use prost::Message as _;
use tonic::Code;

use super::{Kv, channel, prepare, runtime, wait_up};
use crate::util::request::put;
use crate::util::soak;
use crate::util::wait::PATIENCE;

/// Sends raw bytes and returns the response.
fn exchange(url: &str, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("a server");
    stream.set_read_timeout(Some(3 * PATIENCE)).expect("a time-out");
    // A server that refuses the request may close the connection before it has read everything.
    let _ = stream.write_all(request);
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer);
    String::from_utf8_lossy(&answer).into_owned()
}

fn post(url: &str, path: &str, body: &str) -> String {
    let head =
        format!("POST {path} HTTP/1.1\r\nHost: member\r\nConnection: close\r\nContent-Length: {}\r\n", body.len());
    exchange(url, &[head.as_bytes(), b"Content-Type: application/json\r\n\r\n", body.as_bytes()].concat())
}

/// Returns this number of zero bytes, in Base64.
fn zeros(bytes: usize) -> String {
    "AAAA".repeat(bytes / 3)
}

#[test]
fn a_request_larger_than_a_log_entry_is_refused_by_every_api() {
    let mut cluster = prepare(1);
    let member = &mut cluster.members[0];
    // The member's time-out for requests grows with that for elections. A slow disk takes long for such an entry.
    member.add_flags(&["--max-request-bytes=200000000", "--election-timeout=25000"]);
    member.spawn();
    runtime().block_on(async {
        wait_up(member).await;
        let mut kv = Kv::new(channel(&member.client_url(), PATIENCE));
        assert!(member.log().contains("over the size limit of a log entry are refused"));

        let put_of = |key, bytes| format!(r#"{{"key":"{key}","value":"{}"}}"#, zeros(bytes));
        let txn_of = |bytes| {
            let op = |key| format!(r#"{{"request_put":{}}}"#, put_of(key, bytes));
            format!(r#"{{"success":[{},{}]}}"#, op("YQ=="), op("Yg=="))
        };
        let (too_large, over_max) = ("etcdserver: request is too large", "received message larger than max");
        for (path, bytes, refusal) in soak::cases(
            [("/v3/kv/put", MAX_DATA_BYTES, too_large)],
            [
                ("/v3/kv/put", 70_000_000, over_max),
                ("/v3/kv/txn", MAX_DATA_BYTES / 2, too_large),
                ("/v3/kv/txn", 40_000_000, over_max),
            ],
        ) {
            let body = if path.ends_with("txn") { txn_of(bytes) } else { put_of("YQ==", bytes) };
            let answer = post(&member.client_url(), path, &body);
            assert!(answer.contains(refusal), "{path} of {}: {}", body.len(), &answer[..answer.len().min(500)]);
        }

        let value = vec![0; MAX_DATA_BYTES];
        let why = kv.put(PutRequest { key: "a".into(), value: value.into(), ..Default::default() }).await;
        let why = why.expect_err("a request larger than an entry");
        assert!(matches!(why.code(), Code::InvalidArgument | Code::ResourceExhausted), "{why}");

        // A peer whose limit is higher may forward a larger proposal. The member drops such a proposal.
        let mut cluster = ClusterClient::new(channel(&member.client_url(), PATIENCE));
        let urls = vec!["http://127.0.0.1:1".to_owned()];
        let learner = MemberAddRequest { peer_ur_ls: urls, is_learner: true };
        let list = cluster.member_add(learner).await.expect("a learner").into_inner();
        let header = list.header.expect("a header");
        let sender = list.member.expect("the learner").id;
        let own = list.members.iter().find(|m| m.id == header.member_id).expect("this member");
        let entry = Entry { data: Some(vec![0; MAX_RECORD_BYTES as usize - 100].into()), ..Default::default() };
        let (to, from) = (Some(header.member_id), Some(sender));
        let kind = Some(MessageType::MsgProp as i32);
        let message = Message { r#type: kind, to, from, entries: vec![entry], ..Default::default() };
        let (cluster, to) = (format!("{:x}", header.cluster_id), format!("{:x}", header.member_id));
        let request = crate::cluster::peer::request(
            "POST /raft",
            &cluster,
            &to,
            &[("X-Server-Version", "3.7.5")],
            &message.encode_to_vec(),
        );
        let answer = exchange(&own.peer_ur_ls[0], &request);
        assert!(answer.starts_with("HTTP/1.1 204"), "{answer}");

        // The member still works, and accepts a request that fits into a log entry.
        let value = vec![1; MAX_DATA_BYTES - 1_000];
        kv.put(put("large", value)).await.expect("a request as large as an entry");
        let read = kv.range(RangeRequest { key: "large".into(), count_only: true, ..Default::default() }).await;
        assert_eq!(read.expect("a read").into_inner().count, 1);
        assert!(member.log().contains("dropped a forwarded proposal"));
        assert_eq!(member.process().exit_status(), None);
    });
}
