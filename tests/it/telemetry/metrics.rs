//! Compares `/metrics` with a real etcd's page. Apart from the Go runtime's metrics and those in `ABSENT`, every
//! metric of etcd exists with the same name, type and labels, and counts the same events.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use lockstep_proto::etcdserverpb as pb;

use crate::util::STEADY_WITHOUT_FSYNC;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::http::http_get;
use crate::util::metrics::Page;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::request::get;
use crate::util::wait::eventually;

/// Metrics that etcd 3.7.5 exports and Lockstep does not. They measure a loop that does not exist in Lockstep. The
/// metrics of the Go runtime are not in this list.
const ABSENT: &[&str] = &[
    "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds",
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds",
];

/// Metrics that etcd exports only after a failure.
const OF_FAILURES: &[&str] = &["etcd_network_disconnected_peers_total", "etcd_network_peer_sent_failures_total"];

/// Every metric in the dashboard and the alerts of etcd's mixin, and the related metrics of peers.
const DASHBOARDS: &[&str] = &[
    "etcd_disk_backend_commit_duration_seconds",
    "etcd_disk_wal_fsync_duration_seconds",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_active_peers",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_received_failures_total",
    "etcd_network_peer_round_trip_time_seconds",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
];

/// Each cluster has three members. After some traffic, one member of each cluster is killed, because etcd exports
/// some metrics only after a failure.
#[test]
fn a_cluster_exports_what_etcd_does() {
    let flags = [&STEADY_WITHOUT_FSYNC[..], &["--metrics=extensive"]].concat();
    let Some(etcd) = Cluster::start_with(Kind::Etcd(Etcd::V37), 3, &flags) else { return };
    let ours = Cluster::lockstep(3, &flags);
    let pages = [etcd, ours].map(|mut cluster| {
        let client = cluster.client(0);
        for value in 0..10 {
            client.set("key", value.to_string());
        }
        client.compact(pb::CompactionRequest { revision: 8, physical: true }).expect("a compaction");
        client.hash_kv(pb::HashKvRequest::default()).expect("a hash");
        // In etcd, every health check reads a key, and so creates the metrics of range requests. This read creates
        // them in Lockstep, too.
        client.range(get("key")).expect("a read");
        client.lease_grant(pb::LeaseGrantRequest { ttl: 100, id: 7 }).expect("a lease");
        let url = cluster.members[0].client_url();
        let status = client.status(pb::StatusRequest::default()).expect("a status");
        let local = status.header.expect("a header").member_id;
        let members = client.member_list(pb::MemberListRequest::default()).expect("a list").members;
        let gone = members.iter().position(|m| m.name == "m2").expect("it is listed");
        let others: Vec<String> = members.iter().filter(|m| m.id != local).map(|m| format!("{:x}", m.id)).collect();
        let gone = format!("{:x}", members[gone].id);
        let local = format!("{local:x}");
        let active = |peer: &str| format!("etcd_network_active_peers{{Local=\"{local}\",Remote=\"{peer}\"}}");
        let count = |peer: &str| format!("etcd_network_peer_round_trip_time_seconds_count{{To=\"{peer}\"}}");
        // Members probe each other every four seconds.
        let before = Page::when(&url, "probes", |page| others.iter().all(|peer| page.value(&count(peer)) > 0.0));
        for peer in &others {
            assert_eq!(before.value(&active(peer)), 1.0, "{peer}");
        }
        let traffic = |page: &Page, name: &str| page.sum(name);
        let (sent, received) = ("etcd_network_peer_sent_bytes_total", "etcd_network_peer_received_bytes_total");
        assert!(traffic(&before, sent) > 0.0 && traffic(&before, received) > 0.0);
        for value in 0..10 {
            client.set("key", "x".repeat(1000 + value));
        }
        let after = Page::when(&url, "traffic", |page| {
            traffic(page, sent) > traffic(&before, sent) && traffic(page, received) > traffic(&before, received)
        });
        // If this member is the leader, it sends each put to two followers. If it is a follower, it receives each
        // put from the leader, and may have forwarded the put before. In both cases it transfers more than 10 kB.
        let grew =
            traffic(&after, sent) + traffic(&after, received) - traffic(&before, sent) - traffic(&before, received);
        assert!(grew > 10_000.0, "{grew} bytes for ten puts of 1 kB");
        cluster.members[2].kill();
        let lost = format!("etcd_network_disconnected_peers_total{{Local=\"{local}\",Remote=\"{gone}\"}}");
        Page::when(&url, "the loss of a peer", |page| page.value(&active(&gone)) == 0.0 && page.value(&lost) >= 1.0);
        // Only the leader sends messages to the killed member, so the member that counts failures is the leader.
        let urls: Vec<String> = cluster.members[..2].iter().map(|member| member.client_url()).collect();
        let leads = |url: &&String| {
            let page = Page::of(url);
            page.value("etcd_server_is_leader") == 1.0 && page.sum("etcd_network_peer_sent_failures_total") > 0.0
        };
        let leader = eventually("the leader counts failures", || urls.iter().find(leads));
        // The leader's page is compared, so the leader must have served some clients too.
        let client = Client::connect(leader);
        client.set("key", "last");
        client.range(get("key")).expect("a read");
        let page = Page::of(leader);
        (page, cluster)
    });
    let [(theirs, _), (ours, _)] = &pages;
    let mut differences = Vec::new();
    for (name, family) in theirs.families.iter().filter(|(name, _)| !is_of_go(name)) {
        if ABSENT.contains(&name.as_str()) {
            assert!(!ours.families.contains_key(name), "{name} is exported: remove it from the list");
        } else if ours.families.get(name) != Some(family) || ours.shape(name) != theirs.shape(name) {
            let shapes = [ours.shape(name), theirs.shape(name)];
            differences.push(format!("{name}: {:?} and {family:?}, {shapes:?}", ours.families.get(name)));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    for name in DASHBOARDS {
        assert!(ours.families.contains_key(*name), "{name}");
    }
    for name in ABSENT.iter().chain(OF_FAILURES) {
        assert!(theirs.families.contains_key(*name), "etcd has no {name}");
    }
}

fn is_of_go(name: &str) -> bool {
    name.starts_with("go_")
}

/// Prometheus's `rate()` needs a previous value. If a time series appeared only with the first failure, that
/// failure would not be visible.
#[test]
fn every_series_of_grpc_calls_is_there_from_the_start() {
    let ours = Cluster::lockstep(1, &[]);
    let ours = Page::of(&ours.members[0].client_url());
    let of_put = |code: &str| {
        let labels = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
        format!("grpc_server_handled_total{{grpc_code=\"{code}\",{labels}}}")
    };
    for code in ["OK", "Canceled", "FailedPrecondition", "ResourceExhausted", "Unavailable"] {
        assert_eq!(ours.value(&of_put(code)), 0.0, "{code}");
    }
    let Some(etcd) = Cluster::start(Kind::Etcd(Etcd::V37), 1) else { return };
    let theirs = Page::of(&etcd.members[0].client_url());
    let missing: Vec<&String> = theirs
        .samples
        .keys()
        .filter(|sample| sample.starts_with("grpc_server_") && !ours.samples.contains_key(*sample))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn a_failure_is_counted_under_its_code_and_time() {
    let cluster = Cluster::lockstep(1, &[]);
    let url = cluster.members[0].client_url();
    let client = cluster.client(0);
    client.set("key", "1");
    let refused = pb::PutRequest { key: "key".into(), lease: 77, ..Default::default() };
    client.put(refused).expect_err("there is no such lease");
    // As in etcd, health checks count as reads of a range, too.
    let ranges = [
        "etcd_server_range_duration_seconds_count{success=\"true\"}",
        "etcd_server_request_duration_seconds_count{type=\"Range\",success=\"true\"}",
    ];
    let before = Page::of(&url);
    client.range(get("key")).expect("a read");
    let after = Page::of(&url);
    for sample in ranges {
        let (before, after) = (before.value(sample), after.value(sample));
        assert!(before >= 1.0 && after == before + 1.0, "{sample}: {before}, then {after}");
    }
    for path in ["/livez", "/readyz", "/readyz/non_learner"] {
        assert_eq!(http_get(&url, path).map(|(status, _)| status), Some(200));
    }
    let page = Page::of(&url);
    for (sample, value) in [
        (
            "grpc_server_handled_total{grpc_code=\"NotFound\",grpc_method=\"Put\",\
             grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}",
            1.0,
        ),
        ("etcd_server_apply_duration_seconds_count{op=\"Put\",success=\"true\",version=\"v3\"}", 1.0),
        ("etcd_server_apply_duration_seconds_count{op=\"unknown\",success=\"false\",version=\"v3\"}", 1.0),
        ("etcd_server_request_duration_seconds_count{type=\"Put\",success=\"true\"}", 2.0),
        ("etcd_server_healthcheck{name=\"serializable_read\",type=\"livez\"}", 1.0),
        ("etcd_server_healthchecks_total{name=\"non_learner\",status=\"success\",type=\"readyz\"}", 2.0),
        ("etcd_server_feature_enabled{name=\"LeaseCheckpoint\",stage=\"ALPHA\"}", 1.0),
        ("etcd_server_feature_enabled{name=\"InitialCorruptCheck\",stage=\"ALPHA\"}", 0.0),
        ("etcd_debugging_auth_revision", 1.0),
        ("promhttp_metric_handler_requests_in_flight", 1.0),
    ] {
        assert_eq!(page.value(sample), value, "{sample}");
    }
    assert!(page.value("etcd_mvcc_db_open_read_transactions") >= 1.0);
    assert!(page.value("etcd_disk_wal_write_duration_seconds_count") >= 2.0);
    assert!(page.value("process_network_receive_bytes_total") > 0.0);
}

/// The same requests must increase the counters of both servers by the same amounts.
#[test]
fn counters_count_as_in_etcd() {
    let Some(etcd) = Cluster::start(Kind::Etcd(Etcd::V37), 1) else { return };
    let ours = Cluster::lockstep(1, &[]);
    let compacted = "etcd_debugging_mvcc_db_compaction_keys_total";
    let ended = "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_count";
    let ended_at = "etcd_debugging_mvcc_db_compaction_last";
    let pages = [etcd, ours].map(|cluster| {
        let client = cluster.client(0);
        let url = cluster.members[0].client_url();
        let before = Page::of(&url);
        for at in 0..50 {
            client.set("key", at.to_string());
        }
        client.delete_range(pb::DeleteRangeRequest { key: "key".into(), ..Default::default() }).expect("a deletion");
        client.set("key", "last");
        for _ in 0..3 {
            client.range(get("key")).expect("a read");
        }
        for (id, ttl) in [(1, 100), (2, 3000), (3, 100_000)] {
            client.lease_grant(pb::LeaseGrantRequest { id, ttl }).expect("a lease");
        }
        client.lease_revoke(pb::LeaseRevokeRequest { id: 1 }).expect("it is revoked");
        client.hash(pb::HashRequest::default()).expect("a hash");
        client.hash_kv(pb::HashKvRequest::default()).expect("a hash");
        client.compact(pb::CompactionRequest { revision: 53, physical: true }).expect("a compaction");
        let after = Page::when(&url, "the compaction", |page| {
            // A scrape reads one metric after the other.
            [compacted, ended, ended_at].iter().all(|sample| page.value(sample) > before.value(sample))
        });
        (before, after)
    });
    let [theirs, ours] = &pages;
    let mut differences = Vec::new();
    for sample in [
        compacted,
        ended,
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds_count",
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "etcd_mvcc_put_total",
        "etcd_mvcc_delete_total",
        "etcd_debugging_lease_granted_total",
        "etcd_debugging_lease_revoked_total",
        "etcd_debugging_lease_ttl_total_count",
        "etcd_debugging_lease_ttl_total_sum",
        "etcd_debugging_lease_ttl_total_bucket{le=\"4096\"}",
        "etcd_mvcc_hash_duration_seconds_count",
        "etcd_mvcc_hash_rev_duration_seconds_count",
        "etcd_server_client_requests_total{client_api_version=\"unknown\",type=\"unary\"}",
    ] {
        let grew = |(before, after): &(Page, Page)| after.value(sample) - before.samples.get(sample).unwrap_or(&0.0);
        let [theirs, ours] = [grew(theirs), grew(ours)];
        if ours != theirs || ours <= 0.0 {
            differences.push(format!("{sample}: {ours}, etcd: {theirs}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    // These counters are not compared with etcd's, because etcd makes one range request of its own for each
    // compaction.
    for sample in ["etcd_debugging_mvcc_range_total", "etcd_mvcc_range_total"] {
        assert_eq!(ours.1.value(sample) - ours.0.value(sample), 3.0, "{sample}");
    }
    let written = "etcd_disk_wal_write_bytes_total";
    assert!(ours.1.value(written) > ours.0.value(written));
    let last = |(_, after): &(Page, Page)| after.value(ended_at);
    assert!((last(ours) - last(theirs)).abs() < 60.0, "{} and {}", last(ours), last(theirs));
}

#[test]
fn events_are_counted_and_versions_of_clients_are_bounded() {
    let cluster = Cluster::lockstep(1, &[]);
    let url = cluster.members[0].client_url();
    let mut watch = TcpStream::connect(url.trim_start_matches("http://")).expect("the server accepts");
    let body = r#"{"create_request":{"key":"a2V5"}}"#;
    write!(watch, "POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut lines = BufReader::new(watch).lines();
    assert!(lines.any(|line| line.expect("the stream is open").contains("created")));
    for at in 0..5 {
        cluster.client(0).set("key", at.to_string());
        assert!(lines.any(|line| line.expect("the stream is open").contains("events")));
    }
    let page = Page::of(&url);
    assert_eq!(page.value("etcd_debugging_mvcc_events_total"), 5.0);
    assert_eq!(page.value("etcd_debugging_mvcc_pending_events_total"), 0.0);
    // At most 32 versions of clients get a time series of their own. All others are counted as "unknown".
    for at in 0..100 {
        let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the server accepts");
        let head = "POST /v3/kv/range HTTP/1.0\r\nHost: x\r\nContent-Length: 14\r\n";
        write!(stream, "{head}Grpc-Metadata-Client-Api-Version: {at}\r\n\r\n{{\"key\":\"a2V5\"}}").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.contains(" 200 "), "{answer}");
    }
    let page = Page::of(&url);
    let versions = page.samples.keys().filter(|sample| sample.starts_with("etcd_server_client_requests_total"));
    assert!((2..=2 * 33).contains(&versions.count()));
    assert!(page.sum("etcd_server_client_requests_total") >= 106.0);
}

#[test]
fn requests_are_counted() {
    let metrics = Port::reserve();
    let flag = format!("--listen-metrics-urls={}", metrics.url());
    let cluster = Cluster::lockstep(1, &[&flag]);
    let url = cluster.members[0].client_url();
    let before = Page::of(&url);
    let client = cluster.client(0);
    for at in 0..5 {
        client.set("key", at.to_string());
    }
    client.range(get("key")).expect("a read");
    for _ in 0..2 {
        client.delete_range(pb::DeleteRangeRequest { key: "key".into(), ..Default::default() }).expect("a deletion");
    }
    let after = Page::of(&metrics.url());
    let grew = |sample: &str| after.value(sample) - before.value(sample);
    let of = |name: &str, method: &str, more: &str| {
        format!("{name}{{{more}grpc_method=\"{method}\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}}")
    };
    for (sample, by) in [
        ("etcd_mvcc_put_total".to_owned(), 5.0),
        ("etcd_mvcc_delete_total".to_owned(), 2.0),
        ("etcd_mvcc_range_total".to_owned(), 1.0),
        ("etcd_debugging_mvcc_current_revision".to_owned(), 6.0),
        (of("grpc_server_started_total", "Put", ""), 5.0),
        (of("grpc_server_msg_received_total", "Put", ""), 5.0),
        (of("grpc_server_msg_sent_total", "Put", ""), 5.0),
        (of("grpc_server_handled_total", "Put", "grpc_code=\"OK\","), 5.0),
        (of("grpc_server_started_total", "DeleteRange", ""), 2.0),
    ] {
        assert_eq!(grew(&sample), by, "{sample}");
    }
    // The member also makes proposals of its own, so these counters may grow by more.
    assert!(grew("etcd_server_proposals_applied_total") >= 7.0);
    assert!(grew("etcd_network_client_grpc_received_bytes_total") >= 5.0 * 8.0);
    assert!(grew("etcd_disk_wal_fsync_duration_seconds_count") >= 7.0);
    for (sample, value) in [
        ("etcd_server_has_leader", 1.0),
        ("etcd_server_is_leader", 1.0),
        ("etcd_server_proposals_pending", 0.0),
        ("etcd_server_version{server_version=\"3.7.5\"}", 1.0),
    ] {
        assert_eq!(after.value(sample), value, "{sample}");
    }
    assert!(after.value("process_resident_memory_bytes") > 1e6);
    // The separate metrics listener serves only metrics and health.
    assert_eq!(http_get(&metrics.url(), "/health").map(|(status, _)| status), Some(200));
    assert_eq!(http_get(&metrics.url(), "/debug/vars").map(|(status, _)| status), Some(404));
    assert_eq!(http_get(&url, "/debug/vars").map(|(status, _)| status), Some(200));
}
