//! The form in which calls with an invalid token, and calls of unknown methods, are refused. It is etcd's.

use prost::Message;

use super::*;
use crate::api::gateway::Pair;
use crate::proxy::Proxy;

const TOKEN: &str = "aaaa.1";

fn refusal(client: &Client, path: &'static str, message: &[u8]) -> (i32, String) {
    let status = client.call_raw(path, message, 1).expect_err(path);
    (status.code() as i32, status.message().to_owned())
}

#[test]
fn an_invalid_token_is_refused_as_by_etcd() {
    // The message has a name or a key in its first field, or a leader with a name.
    let (named, led): (&[u8], &[u8]) = (b"\x0a\x01a", b"\x0a\x03\x0a\x01a");
    let cases = [
        ("/etcdserverpb.KV/Range", named, 16),
        ("/etcdserverpb.Auth/AuthStatus", b"", 16),
        ("/etcdserverpb.Maintenance/Snapshot", b"", 16),
        ("/v3lockpb.Lock/Lock", named, 2),
        ("/v3lockpb.Lock/Unlock", named, 2),
        ("/v3electionpb.Election/Campaign", named, 2),
        ("/v3electionpb.Election/Leader", named, 2),
        ("/v3electionpb.Election/Proclaim", led, 2),
        ("/v3electionpb.Election/Resign", led, 2),
    ];
    for cluster in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)].into_iter().filter_map(|kind| cluster(kind, 1)) {
        with_alice(&cluster);
        let (client, kind) = (cluster.client(0).with_token(TOKEN), cluster.kind);
        for (path, message, code) in cases {
            let expected = (code, "etcdserver: invalid auth token".to_owned());
            assert_eq!(refusal(&client, path, message), expected, "{kind:?} {path}");
        }
        assert!(cluster.client(0).auth_status(AuthStatusRequest {}).expect("no token is needed").enabled);
        let create = WatchCreateRequest { key: "a".into(), ..Default::default() };
        let mut watch = client.watch(create.clone());
        watch.create(create);
        let cancel_reason = "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token".to_owned();
        let refused =
            WatchResponse { watch_id: -1, created: true, canceled: true, cancel_reason, ..Default::default() };
        for _ in 0..2 {
            assert_eq!(
                WatchResponse { header: None, ..watch.next().expect("the stream is open") },
                refused,
                "{kind:?}"
            );
        }
    }
}

#[test]
fn streams_of_the_gateway_are_refused_as_by_etcd() {
    let Some(mut pair) = Pair::start(&FLAGS) else { return };
    for cluster in [&pair.etcd, &pair.ours] {
        with_alice(cluster);
    }
    for more in [format!("Authorization: {TOKEN}\r\n"), String::new()] {
        for (path, body) in [("lease/keepalive", r#"{"ID":1}"#), ("maintenance/snapshot", "{}")] {
            let answer = pair.ask("POST", &format!("/v3/{path}"), &more, body.as_bytes());
            assert!(answer.body.starts_with(r#"{"error":{"#), "{path}: {answer:?}");
        }
    }
    pair.agree();
}

#[test]
fn an_unknown_method_is_named() {
    let cases = [
        ("/etcdserverpb.KV/Other", "unknown method Other for service etcdserverpb.KV"),
        ("/etcdserverpb.Watch/Other", "unknown method Other for service etcdserverpb.Watch"),
        ("/etcdserverpb.Auth/authenticate", "unknown method authenticate for service etcdserverpb.Auth"),
        ("/v3lockpb.Lock/Other", "unknown method Other for service v3lockpb.Lock"),
        ("/etcdserverpb.K/Range", "unknown service etcdserverpb.K"),
    ];
    for cluster in [Kind::Lockstepd, Kind::Etcd(Etcd::V37)].into_iter().filter_map(|kind| cluster(kind, 1)) {
        let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &[]);
        for client in [cluster.client(0), Client::connect(&proxy.port.url())] {
            for (path, text) in cases {
                let message = get("a", "").encode_to_vec();
                assert_eq!(refusal(&client, path, &message), (12, text.to_owned()), "{:?}", cluster.kind);
            }
        }
    }
}
