//! Metrics whose values are read only when a client requests `/metrics`: from the member and its peers.

use lockstep_core::member::membership::replica;
use lockstep_core::member::raft::Lag;
use lockstep_core::mvcc::read::Read;
use lockstep_core::{CLUSTER_VERSION, ETCD_VERSION, VERSION};
use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, IntCounterVec, IntGaugeVec, Opts};

use crate::http::facts::lag_entries;
use crate::node::{Clearance, Node};
use crate::peer::{PeerReport, TransferReport, Transport};
use crate::telemetry::metrics::process::{Families, counter, gauge};

/// Metrics of the member's current state.
pub(super) fn member(node: &Node) -> Families {
    let status = node.status();
    let view = node.newest(Clearance::MEMBER);
    let membership = node.membership();
    let is_learner = membership.member(node.member_id).is_some_and(|m| m.is_learner);
    let quota_bytes = node.quota_bytes().filter(|_| !node.is_replica());
    let flag = |on: bool| if on { 1.0 } else { 0.0 };
    let id = format!("{:x}", node.member_id);
    let cluster_version = membership.version().unwrap_or(CLUSTER_VERSION);
    let cluster_version = cluster_version.rsplit_once('.').map_or(cluster_version, |(minor, _)| minor);
    let plain = [
        (
            "etcd_server_is_leader",
            "Whether or not this member is a leader. 1 if is, 0 otherwise.",
            flag(status.leader == node.member_id),
        ),
        ("etcd_server_is_learner", "Whether or not this member is a learner. 1 if is, 0 otherwise.", flag(is_learner)),
        ("lockstep_is_replica", "1 if this member is a replica.", flag(node.is_replica())),
        (
            "etcd_server_proposals_committed_total",
            "The total number of consensus proposals committed.",
            status.commit as f64,
        ),
        (
            "etcd_server_proposals_applied_total",
            "The total number of consensus proposals applied.",
            view.applied_index() as f64,
        ),
        (
            "etcd_server_quota_backend_bytes",
            "Current backend storage quota size in bytes.",
            if node.is_replica() { -1.0 } else { node.space.reported_quota() as f64 },
        ),
        (
            "lockstep_quota_used_ratio",
            "The fraction of the storage quota in use. Above 0.8, compact and defragment, or raise the quota.",
            quota_bytes.map_or(0.0, |quota| view.size_bytes() as f64 / quota.max(1) as f64),
        ),
        (
            "etcd_mvcc_db_total_size_in_bytes",
            "Total size of the underlying database physically allocated in bytes.",
            view.size_bytes() as f64,
        ),
        (
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Total size of the underlying database logically in use in bytes.",
            view.size_in_use_bytes() as f64,
        ),
        (
            "lockstep_audit_log_failing",
            "1 while the audit log cannot be written.",
            flag(node.telemetry.audit.is_failing()),
        ),
        (
            "lockstep_tenant_quota_used_ratio",
            "The fraction of its quota that the fullest tenant uses.",
            node.fairness.tenants().all().map(|tenant| tenant.fill()).fold(0.0, f64::max),
        ),
        (
            "lockstep_store_packed_bytes",
            "The size of the live data after compression.",
            view.packed_size_bytes() as f64,
        ),
        ("etcd_debugging_mvcc_current_revision", "The current revision of store.", view.rev() as f64),
        (
            "etcd_debugging_mvcc_compact_revision",
            "The revision of the last compaction in store.",
            view.compact_rev() as f64,
        ),
        ("etcd_debugging_mvcc_keys_total", "Total number of keys.", view.live_key_count() as f64),
        ("etcd_debugging_auth_revision", "The current revision of auth store.", node.auth().revision() as f64),
        (
            "etcd_mvcc_db_open_read_transactions",
            "The number of currently open read transactions",
            node.views.open_views() as f64,
        ),
        ("lockstep_raft_term", "The current raft term.", status.term as f64),
        (
            "lockstep_disk_full",
            "Whether writes are blocked because the disk is full. 1 means blocked, 0 means not.",
            flag(node.space.disk().is_lacking()),
        ),
    ];
    let served = node.watch_totals();
    let watching = served.totals;
    let (leases, happened) = node.leases.counts();
    let v2 = node.v2.counts();
    let now = [
        ("etcd_debugging_mvcc_watch_stream_total", "Total number of watch streams.", watching.streams),
        ("etcd_debugging_mvcc_watcher_total", "Total number of watchers.", watching.watchers),
        ("etcd_debugging_mvcc_slow_watcher_total", "Total number of unsynced slow watchers.", watching.behind),
        (
            "etcd_debugging_mvcc_pending_events_total",
            "Total number of pending events to be sent.",
            served.pending_events as usize,
        ),
        ("lockstep_watch_queued_bytes", "Total size of pending watch events in bytes.", watching.queued_bytes),
        ("lockstep_leases", "The current number of leases.", leases),
        ("etcd_debugging_store_watchers", "Count of currently active watchers.", v2.watchers as usize),
    ];
    let counted = [
        ("etcd_debugging_mvcc_events_total", "Total number of events sent by this member.", served.sent_events),
        ("etcd_debugging_lease_granted_total", "The total number of granted leases.", happened.granted),
        ("etcd_debugging_lease_revoked_total", "The total number of revoked leases.", happened.revoked),
        ("etcd_debugging_lease_renewed_total", "The number of renewed leases seen by the leader.", happened.renewed),
        ("etcd_debugging_server_lease_expired_total", "The total number of expired leases.", happened.expired),
        ("etcd_debugging_store_expires_total", "Total number of expired keys.", v2.expired),
        (
            "etcd_debugging_store_watch_requests_total",
            "Total number of incoming watch requests (new or reestablished).",
            v2.watches,
        ),
    ];
    let labelled = [
        (
            "etcd_cluster_version",
            "Which version is running. 1 for 'cluster_version' label with current cluster version",
            ("cluster_version", cluster_version),
        ),
        (
            "etcd_server_id",
            "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
            ("server_id", id.as_str()),
        ),
        (
            "etcd_server_version",
            "Which version is running. 1 for 'server_version' label with current version.",
            ("server_version", ETCD_VERSION),
        ),
        (
            "etcd_server_go_version",
            "Which Go version server is running with. 1 for 'server_go_version' label with current version.",
            ("server_go_version", "none (Rust)"),
        ),
        ("lockstep_version", "Which version of Lockstep is running.", ("version", VERSION)),
    ];
    let plain = plain.iter().flat_map(|(name, help, value)| gauge(name, help, *value, None));
    let now = now.iter().flat_map(|(name, help, value)| gauge(name, help, *value as f64, None));
    let counted = counted.iter().flat_map(|(name, help, value)| counter(name, help, *value as f64));
    let known = Opts::new("etcd_network_known_peers", "The current number of known peers.");
    let known = IntGaugeVec::new(known, &["Local", "Remote"]).expect("the name is well-formed");
    for member in membership.members() {
        known.with_label_values(&[&id, &format!("{:x}", member.id)]).set(1);
    }
    let help = "Alarms for every member in cluster. 1 for 'server_id' label with current ID. 2 for 'alarm_type' label \
                with type of this alarm";
    let alarms = IntGaugeVec::new(Opts::new("etcd_debugging_server_alarms", help), &["server_id", "alarm_type"]);
    let alarms = alarms.expect("the name is well-formed");
    for alarm in node.raised_alarms().iter() {
        alarms.with_label_values(&[&format!("{:x}", alarm.member_id), alarm.alarm().as_str_name()]).set(1);
    }
    let by_member = known.collect().into_iter().chain(alarms.collect());
    plain
        .chain(presence(false, node.shown_status().leader != 0))
        .chain(by_member)
        .chain(lagging(node.lag()))
        .chain(now)
        .chain(counted)
        .chain(labelled.iter().flat_map(|(name, help, label)| gauge(name, help, 1.0, Some(*label))))
        .collect()
}

/// What a member reports even before its boot.
pub(super) fn presence(waits: bool, has_leader: bool) -> Families {
    let all = [
        ("etcd_server_has_leader", "Whether or not a leader exists. 1 is existence, 0 is not.", has_leader),
        ("lockstep_waiting", "1 while this member cannot boot, and waits for its peers.", waits),
    ];
    all.into_iter().flat_map(|(name, help, is_so)| gauge(name, help, is_so.into(), None)).collect()
}

pub(super) fn troubles(node: &Node, transport: &Transport) -> Families {
    let seen = node.upkeep.seen();
    let all = [
        (
            "lockstep_log_damaged",
            "1 while the write-ahead log is known to be damaged.",
            seen.log_damage.is_some().into(),
        ),
        ("lockstep_files_lost", "1 while the open store or log is not at its path.", seen.files_lost.is_some().into()),
        ("lockstep_peers_of_other_history", "The number of peers with another history.", transport.strangers().len()),
    ];
    all.into_iter().flat_map(|(name, help, value)| gauge(name, help, value as f64, None)).collect()
}

/// Every reason has a series all the time, so that a query can tell a healthy member from an etcd.
fn lagging(lag: Option<Lag>) -> Families {
    let help = "Whether this member does not keep up with its leader or its clients. 1 for the current reason.";
    let gauges = IntGaugeVec::new(Opts::new("lockstep_lagging", help), &["reason"]).expect("the name is well-formed");
    for reason in Lag::ALL {
        gauges.with_label_values(&[reason.name()]).set((lag == Some(*reason)).into());
    }
    gauges.collect()
}

/// For each member, whether it is a replica, and its lag if that is known here.
pub(super) fn roles(node: &Node, transport: &Transport) -> Families {
    let gauges = |name, help| IntGaugeVec::new(Opts::new(name, help), &["Remote"]).expect("the name is well-formed");
    let replicas = gauges("lockstep_member_is_replica", "1 for each member that is a replica.");
    let help = "By how many entries a member lags. Only the leader knows that of others; an unknown lag has no series.";
    let (lags, membership) = (gauges("lockstep_member_lag_entries", help), node.membership());
    for id in membership.members().map(|member| member.id) {
        let labels = [format!("{id:x}")];
        replicas.with_label_values(&labels).set(replica::is_replica(&membership, id).into());
        if let Some(lag) = lag_entries(node, id, id == node.member_id || transport.active_since(id).is_some()) {
            lags.with_label_values(&labels).set(lag as i64);
        }
    }
    [replicas.collect(), lags.collect()].concat()
}

/// For each peer, whether another member relays to it, and which.
pub(super) fn detours(node: &Node) -> Families {
    let help = "Whether the direct link to a peer is dead, and the member in Via relays.";
    let relayed = IntGaugeVec::new(Opts::new("lockstep_peer_relayed", help), &["To", "Via"]);
    let relayed = relayed.expect("the name is well-formed");
    for peer in node.membership().members().filter(|member| member.id != node.member_id) {
        let via = node.cluster.via(peer.id);
        let labels = [format!("{:x}", peer.id), via.map(|via| format!("{via:x}")).unwrap_or_default()];
        relayed.with_label_values(&labels).set(via.is_some().into());
    }
    relayed.collect()
}

/// Metrics of the traffic with each peer. As in etcd, a member without peers does not export these metrics.
pub(super) fn peers(local: &str, reports: &[PeerReport]) -> Families {
    let counters = |name: &str, help: &str, label: &str, value: fn(&PeerReport) -> u64| {
        let vec = IntCounterVec::new(Opts::new(name, help), &[label]).expect("the name is well-formed");
        reports.iter().for_each(|report| vec.with_label_values(&[&report.id]).inc_by(value(report)));
        vec.collect()
    };
    let active = Opts::new("etcd_network_active_peers", "The current number of active peer connections.");
    let active = IntGaugeVec::new(active, &["Local", "Remote"]).expect("the name is well-formed");
    let lost = Opts::new("etcd_network_disconnected_peers_total", "The total number of disconnected peers.");
    let lost = IntCounterVec::new(lost, &["Local", "Remote"]).expect("the name is well-formed");
    for report in reports {
        active.with_label_values(&[local, &report.id]).set(report.is_active.into());
        lost.with_label_values(&[local, &report.id]).inc_by(report.disconnected);
    }
    // Merges the peers' histograms, one for each peer, into one family.
    let histogram = |of: fn(&PeerReport) -> Option<&Histogram>| {
        let mut whole: Option<MetricFamily> = None;
        for mut family in reports.iter().filter_map(of).flat_map(Collector::collect) {
            match &mut whole {
                Some(all) => all.mut_metric().extend(family.take_metric()),
                None => whole = Some(family),
            }
        }
        whole
    };
    let transfers = |what: &str, label: &str, of: fn(&PeerReport) -> &TransferReport| {
        let vec = |name: &str, help: &str| {
            let opts = Opts::new(format!("etcd_network_snapshot_{what}_{name}"), format!("Total number of {help}"));
            IntGaugeVec::new(opts, &[label]).expect("the name is well-formed")
        };
        let under_way = vec("inflights_total", &format!("inflight snapshot {what}s"));
        let counter = |name: &str, help: &str, value: fn(&TransferReport) -> u64| {
            let opts = Opts::new(format!("etcd_network_snapshot_{what}_{name}"), format!("Total number of {help}"));
            let vec = IntCounterVec::new(opts, &[label]).expect("the name is well-formed");
            for report in reports.iter().filter(|report| of(report).is_any()) {
                vec.with_label_values(&[&report.id]).inc_by(value(of(report)));
            }
            vec.collect()
        };
        for report in reports.iter().filter(|report| of(report).is_any()) {
            under_way.with_label_values(&[&report.id]).set(of(report).under_way as i64);
        }
        [
            under_way.collect(),
            counter("success", &format!("successful snapshot {what}s"), |t| t.seconds.get_sample_count()),
            counter("failures", &format!("snapshot {what} failures"), |t| t.failed),
        ]
    };
    let families = [
        active.collect(),
        lost.collect(),
        counters("etcd_network_peer_sent_bytes_total", "The total number of bytes sent to peers.", "To", |r| {
            r.stats.sent_bytes
        }),
        counters(
            "etcd_network_peer_received_bytes_total",
            "The total number of bytes received from peers.",
            "From",
            |r| r.stats.received_bytes,
        ),
        counters("etcd_network_peer_sent_failures_total", "The total number of send failures from peers.", "To", |r| {
            r.stats.sent_failures
        }),
        counters(
            "etcd_network_peer_received_failures_total",
            "The total number of receive failures from peers.",
            "From",
            |r| r.stats.received_failures,
        ),
    ];
    let snapshots = [transfers("send", "To", |r| &r.sends), transfers("receive", "From", |r| &r.receives)];
    let histograms =
        [histogram(|r| Some(&r.round_trips)), histogram(|r| r.sends.any()), histogram(|r| r.receives.any())];
    let families = families.into_iter().chain(snapshots.into_iter().flatten()).flatten();
    families.chain(histograms.into_iter().flatten()).collect()
}
