//! Many watchers behind one proxy: how much memory they take, and that a slow one does not hold up the others.

use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::*;
use tokio_stream::StreamExt;
use tonic::transport::Endpoint;

use super::Proxy;
use crate::util::client::Client;
use crate::util::cluster::Cluster;
use crate::util::metrics::Page;
use crate::util::request::watch_of;
use crate::util::soak;
use crate::util::watch::Watch;

const CONNECTIONS: usize = 50;
/// A stream takes about 20 KiB in the proxy.
const MEMORY_MAX_BYTES: u64 = 512 << 20;

#[test]
fn thousands_of_watchers_are_one_for_the_member() {
    let watchers = soak::fixed_or(2_000, 10_000);
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &[]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let url = proxy.port.url();
    let mut watches = runtime.block_on(async {
        let mut watches = Vec::new();
        for _ in 0..CONNECTIONS {
            let channel = Endpoint::from_shared(url.clone()).expect("a URL").connect().await.expect("a connection");
            for _ in 0..watchers / CONNECTIONS {
                let create = watch_of("k");
                let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
                let requests = tokio_stream::once(request).chain(tokio_stream::pending());
                let opened = WatchClient::new(channel.clone()).watch(requests).await;
                watches.push(opened.expect("a stream").into_inner());
            }
        }
        for watch in &mut watches {
            assert!(watch.message().await.expect("a response").expect("a response").created);
        }
        watches
    });
    let member = Client::connect(&cluster.members[0].client_url());
    for round in 0..3_u8 {
        let revision = member.set("k", [round; 1000]);
        runtime.block_on(async {
            for watch in &mut watches {
                let response = watch.message().await.expect("an event").expect("an event");
                assert_eq!(response.events[0].kv.as_ref().expect("a key").mod_revision, revision);
            }
        });
    }
    let metrics = Page::of(&cluster.members[0].client_url());
    assert_eq!(metrics.value("etcd_debugging_mvcc_watcher_total"), 1.0);
    let status = std::fs::read_to_string(format!("/proc/{}/status", proxy.process.pid())).expect("it runs");
    let highest = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
    let highest_bytes = highest.and_then(|text| text.parse::<u64>().ok()).expect("its highest memory") << 10;
    eprintln!("{watchers} watchers: the proxy took at most {} MiB", highest_bytes >> 20);
    assert!(highest_bytes < MEMORY_MAX_BYTES * watchers as u64 / 10_000, "{highest_bytes} bytes");
}

#[test]
fn a_slow_watcher_delays_nobody_and_misses_nothing() {
    const EVENTS: usize = 100;
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync"]);
    let proxy = Proxy::in_front_of("grpc-proxy", &cluster, &[]);
    let mut watches = [(); 3].map(|()| Watch::open(&proxy.port.url()));
    for watch in &mut watches {
        watch.create(watch_of("k"));
        assert!(watch.response().created);
    }
    let [slow, fast @ ..] = &mut watches;
    let client = Client::connect(&proxy.port.url());
    let mut revisions = Vec::new();
    let next = |watch: &mut Watch| -> Vec<i64> {
        let response = watch.response();
        assert!(!response.canceled, "{response:?}");
        response.events.iter().map(|event| event.kv.as_ref().expect("a key").mod_revision).collect()
    };
    // Together, these events are far longer than what may wait for a client.
    for _ in 0..EVENTS {
        revisions.push(client.set("k", vec![b'x'; 500 << 10]));
        for watch in &mut *fast {
            assert_eq!(next(watch), revisions[revisions.len() - 1..]);
        }
    }
    let mut seen = Vec::new();
    while seen.len() < EVENTS {
        seen.extend(next(slow));
    }
    assert_eq!(seen, revisions);
}
