//! The metrics of one member, served at `/metrics`. Metrics that also exist in etcd have the same names here, so
//! that dashboards and alerts for etcd work unchanged.
//!
//! Counters are relaxed atomics in its [`Metrics`]. Values that the member keeps anyway, such as its leader,
//! its log indexes and the size of its store, are read only when a client requests `/metrics`. Only the
//! server updates metrics; the core does not use them.

mod always_zero;
pub(crate) mod calls;
mod maker;
pub(crate) mod process;
pub mod requests;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lockstep_core::member::apply::{Change, Operations};
use lockstep_core::member::lease::Change as LeaseChange;
use prometheus::{
    Encoder, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry, TextEncoder,
};

use self::calls::Calls;
use self::maker::Maker;
use self::requests::Requests;

/// The kinds of denied requests: the values of that metric's label.
const DENIED_KINDS: [&str; 8] = ["read", "write", "txn", "watch", "lease", "administration", "login", "token"];

/// Translates the name of a constructor of [`Maker`] into the type that the constructor returns.
macro_rules! metric_type {
    (counter) => {
        IntCounter
    };
    (counters) => {
        IntCounterVec
    };
    (gauge) => {
        IntGauge
    };
    (gauges) => {
        IntGaugeVec
    };
    (histogram) => {
        Histogram
    };
    (histograms) => {
        HistogramVec
    };
}

/// Declares the fields of [`Metrics`] and their initial values. Each row gives the field, the constructor of
/// [`Maker`] that creates it, the metric's name and help text, and its labels or buckets if it has any.
macro_rules! metrics {
    ($($(#[$doc:meta])* $vis:vis $field:ident: $kind:ident($($argument:expr),+ $(,)?);)+) => {
        /// A clone counts in the same series.
        #[derive(Clone)]
        pub struct Metrics {
            registry: Registry,
            pub requests: Requests,
            pub calls: Calls,
            $($(#[$doc])* $vis $field: metric_type!($kind),)+
        }

        impl Metrics {
            pub(crate) fn new() -> Metrics {
                let mut make = Maker::default();
                always_zero::register(&mut make);
                Metrics {
                    requests: Requests::new(&mut make),
                    calls: Calls::new(&mut make),
                    $($field: make.$kind($($argument),+),)+
                    registry: make.finish(),
                }
            }
        }
    };
}

metrics! {
    pub leader_changes: counter("etcd_server_leader_changes_seen_total", "The number of leader changes seen.");
    pub proposals_failed: counter("etcd_server_proposals_failed_total", "The total number of failed proposals seen.");
    pub(crate) proposals_repeated: counter(
        "lockstep_proposals_repeated_total",
        "The number of writes that were lost with a leader, and proposed again.",
    );
    pub proposals_pending: gauge(
        "etcd_server_proposals_pending",
        "The current number of pending proposals to commit.",
    );
    pub heartbeat_send_failures: counter(
        "etcd_server_heartbeat_send_failures_total",
        "The total number of leader heartbeat send failures (likely overloaded from slow disk).",
    );
    pub slow_apply: counter(
        "etcd_server_slow_apply_total",
        "The total number of slow apply requests (likely overloaded from slow disk).",
    );
    learner_promotions: counter(
        "etcd_server_learner_promote_successes",
        "The total number of successful learner promotions while this member is leader.",
    );
    learner_promotions_failed: counters(
        "etcd_server_learner_promote_failures",
        "The total number of failed learner promotions (likely learner not ready) while this member is leader.",
        &["Reason"],
    );
    pub slow_read_indexes: counter(
        "etcd_server_slow_read_indexes_total",
        "The total number of pending read indexes not in sync with leader's or timed out read index requests.",
    );
    pub read_indexes_failed: counter(
        "etcd_server_read_indexes_failed_total",
        "The total number of failed read indexes seen.",
    );
    pub health_success: counter("etcd_server_health_success", "The total number of successful health checks");
    pub health_failures: counter("etcd_server_health_failures", "The total number of failed health checks");
    health_checks: counters(
        "etcd_server_healthchecks_total",
        "The total number of each kind of healthcheck.",
        &["type", "name", "status"],
    );
    health_check_results: gauges(
        "etcd_server_healthcheck",
        "The result of each kind of healthcheck.",
        &["type", "name"],
    );
    /// By the kind of request, one of [`DENIED_KINDS`].
    pub denied: counters(
        "lockstep_denied_requests_total",
        "Total number of requests that were denied because of users and their permissions.",
        &["type"],
    );
    pub(crate) features: gauges(
        "etcd_server_feature_enabled",
        "Whether or not a feature is enabled. 1 is enabled, 0 is not.",
        &["name", "stage"],
    );
    scrapes: counters(
        "promhttp_metric_handler_requests_total",
        "Total number of scrapes by HTTP status code.",
        &["code"],
    );
    scrapes_in_flight: gauge("promhttp_metric_handler_requests_in_flight", "Current number of scrapes being served.");
    pub wal_write_seconds: histogram(
        "etcd_disk_wal_write_duration_seconds",
        "The latency distributions of write called by WAL.",
        (0.001, 14),
    );
    pub wal_fsync_seconds: histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "The latency distributions of fsync called by WAL.",
        (0.001, 14),
    );
    pub wal_written_bytes: gauge("etcd_disk_wal_write_bytes_total", "Total number of bytes written in WAL.");
    pub backend_commit_seconds: histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "The latency distributions of commit called by backend.",
        (0.001, 14),
    );
    /// In etcd, this is the part of a commit that bbolt spends on writing. Here, it is the whole commit, as in
    /// `backend_commit_seconds`.
    backend_write_seconds: histogram(
        "etcd_debugging_disk_backend_commit_write_duration_seconds",
        "The latency distributions of commit.write called by bboltdb backend.",
        (0.001, 14),
    );
    pub defragment_seconds: histogram(
        "etcd_disk_backend_defrag_duration_seconds",
        "The latency distribution of backend defragmentation.",
        (0.1, 13),
    );
    /// From etcd 3.8. Here, only commits of the store wait in this time, and requests do not.
    pub(crate) defragment_blocking_seconds: histogram(
        "etcd_disk_backend_defrag_blocking_duration_seconds",
        "The latency distribution of the last step of a defragmentation, during which the backend does not commit.",
        (0.001, 16),
    );
    pub defragmenting: gauge(
        "etcd_disk_defrag_inflight",
        "Whether or not defrag is active on the member. 1 means active, 0 means not.",
    );
    pub snapshot_seconds: histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "The latency distribution of backend snapshots.",
        (0.01, 17),
    );
    pub snapshot_save_seconds: histogram(
        "etcd_snap_db_save_total_duration_seconds",
        "The total latency distributions of v3 snapshot save",
        (0.1, 10),
    );
    pub snapshot_applying: gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 if the server is applying the incoming snapshot. 0 if none.",
    );
    pub store_file_bytes: gauge("lockstep_store_file_bytes", "The size of the store's file on the disk in bytes.");
    pub store_damaged_rows: gauge(
        "lockstep_store_damaged_rows",
        "The number of rows or pages of the store that are known to be unreadable.",
    );
    pub(crate) repairs: counters(
        "lockstep_repairs_total",
        "Total number of times that this member has repaired itself.",
        &["kind"],
    );
    pub(crate) last_repair_s: gauges(
        "lockstep_last_repair_timestamp_seconds",
        "The unix time of this member's last repair, 0 if there was none.",
        &["kind"],
    );
    /// By port, file and name of the certificate.
    pub certificate_expiry_s: gauges(
        "lockstep_certificate_expiry_timestamp_seconds",
        "The unix time at which a certificate in use expires.",
        &["port", "file", "certificate"],
    );
    pub certificate_reload_failures: counter(
        "lockstep_certificate_reload_failures_total",
        "Total number of attempts to reload certificates that failed, so that the old ones stayed in use.",
    );
    pub(crate) peer_port_admits_clients: gauge(
        "lockstep_peer_port_admits_clients",
        "1 if clients need a certificate, but at this member's start the peer port did not keep them out.",
    );
    pub trace_spans_sent: counter(
        "lockstep_trace_spans_sent_total",
        "Total number of spans that the trace collector has accepted.",
    );
    pub trace_spans_dropped: counter(
        "lockstep_trace_spans_dropped_total",
        "Total number of spans that were dropped because the trace collector was slow, missing or refused them.",
    );
    pub(crate) log_lines_dropped: counter(
        "lockstep_log_lines_dropped_total",
        "Total number of log lines that were dropped because a log output hung, was too slow or failed.",
    );
    pub(crate) audit_lines_lost: counter(
        "lockstep_audit_lines_lost_total",
        "Total number of lines that were lost because the audit log hung, was too slow or failed.",
    );
    pub(crate) writes_queued: counter(
        "lockstep_writes_queued_total",
        "Total number of writes that waited for their turn before they were proposed.",
    );
    pub(crate) tenant_refusals: counters(
        "lockstep_tenant_refusals_total",
        "Total number of requests that were refused because of a limit of their tenant.",
        &["limit"],
    );
    pub backup_failures: counter("lockstep_backup_failures_total", "Total number of failed backups of this member.");
    pub backup_seconds: histogram(
        "lockstep_backup_duration_seconds",
        "The latency distribution of this member's backups, including their verification.",
        (0.1, 16),
    );
    pub backup_last_success_s: gauge(
        "lockstep_backup_last_success_timestamp_seconds",
        "The unix time of the newest backup in this member's backup directory, 0 if there is none. Backups \
         dated in the future are ignored.",
    );
    pub backup_last_bytes: gauge("lockstep_backup_last_size_bytes", "The size of the newest backup in bytes.");
    pub backup_files: gauge(
        "lockstep_backup_files",
        "The number of backups of this cluster in the backup directory.",
    );
    /// Has a series only on a member with an archive.
    pub archive_restorable_s: gauges(
        "lockstep_archive_restorable_timestamp_seconds",
        "Up to when the cluster can be restored from the archive; 0 if its newest chain is missing or broken.",
        &[],
    );
    pub archive_lag_s: gauge(
        "lockstep_archive_lag_seconds",
        "The age of the oldest write that the archive cannot restore yet.",
    );
    pub archive_revision: gauge("lockstep_archive_revision", "The newest revision that is known to be archived.");
    pub archive_failing: gauge(
        "lockstep_archive_failing",
        "Whether the last request to the archive has failed, or lacked encryption.",
    );
    pub archive_failures: counter("lockstep_archive_failures_total", "Total number of failed steps of the archiver.");
    pub archive_gaps: counter("lockstep_archive_gaps_total", "Total number of gaps left in the archive.");
    pub archive_bytes: counter("lockstep_archive_bytes_total", "Total number of archived bytes, before compression.");
    pub puts: counter("etcd_mvcc_put_total", "Total number of puts seen by this member.");
    pub deletes: counter("etcd_mvcc_delete_total", "Total number of deletes seen by this member.");
    ranges: counter("etcd_mvcc_range_total", "Total number of ranges seen by this member.");
    /// The same count as `ranges`, under etcd's older name.
    debug_ranges: counter("etcd_debugging_mvcc_range_total", "Total number of ranges seen by this member.");
    pub txns: counter("etcd_mvcc_txn_total", "Total number of txns seen by this member.");
    put_bytes: gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "The total size of put kv pairs seen by this member.",
    );
    pub compacted_rows: counter("etcd_debugging_mvcc_db_compaction_keys_total", "Total number of db keys compacted.");
    compacted_last: gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "The unix time of the last db compaction. Resets to 0 on start.",
    );
    compaction_millis: histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Bucketed histogram of db compaction total duration.",
        (100.0, 14),
    );
    /// The duration of one step of a compaction. A step removes rows from both the store and the index, so
    /// `index_compaction_pause_millis` gets the same value.
    compaction_pause_millis: histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Bucketed histogram of db compaction pause duration.",
        (1.0, 13),
    );
    index_compaction_pause_millis: histogram(
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "Bucketed histogram of index compaction pause duration.",
        (0.5, 14),
    );
    pub hash_seconds: histogram(
        "etcd_mvcc_hash_duration_seconds",
        "The latency distribution of storage hash operation.",
        (0.01, 15),
    );
    pub hash_kv_seconds: histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "The latency distribution of storage hash by revision operation.",
        (0.01, 15),
    );
    lease_ttls: histogram("etcd_debugging_lease_ttl_total", "Bucketed histogram of lease TTLs.", (1.0, 24));
    pub grpc_received_bytes: counter(
        "etcd_network_client_grpc_received_bytes_total",
        "The total number of bytes received from grpc clients.",
    );
    pub grpc_sent_bytes: counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "The total number of bytes sent to grpc clients.",
    );
    /// The next five belong to the gRPC proxy. As in etcd, members export them, too.
    pub proxy_cache_hits: gauge("etcd_grpc_proxy_cache_hits_total", "Total number of cache hits");
    pub proxy_cache_misses: gauge("etcd_grpc_proxy_cache_misses_total", "Total number of cache misses");
    pub proxy_cache_keys: gauge("etcd_grpc_proxy_cache_keys_total", "Total number of keys/ranges cached");
    pub proxy_watchers_merged: gauge(
        "etcd_grpc_proxy_watchers_coalescing_total",
        "Total number of current watchers coalescing",
    );
    pub proxy_events_merged: counter("etcd_grpc_proxy_events_coalescing_total", "Total number of events coalescing");
    /// The next four belong to the proxy for the v2 API. As in etcd 3.4, members do not show them.
    pub v2_proxy_requests: counters("etcd_proxy_requests_total", "Counter requests incoming by method.", &["method"]);
    pub v2_proxy_handled: counters(
        "etcd_proxy_handled_total",
        "Counter of requests fully handled (by authoratitave servers)",
        &["method", "code"],
    );
    pub v2_proxy_dropped: counters(
        "etcd_proxy_dropped_total",
        "Counter of requests dropped on the proxy.",
        &["method", "proxying_error"],
    );
    pub v2_proxy_seconds: histograms(
        "etcd_proxy_handling_duration_seconds",
        "Bucketed histogram of handling time of successful events (non-watches), by method (GET/PUT etc.).",
        &["method"],
        (0.0005, 13),
    );
    pub gateway_requests: counter("lockstep_gateway_requests_total", "Total number of requests to the JSON gateway.");
}

impl Metrics {
    /// Adds the histograms that are exported only with `--metrics extensive`.
    pub(crate) fn enable_extensive(&self) {
        self.calls.register_handling(&self.registry);
    }

    /// Records the result of one check on the page `/livez` or `/readyz`.
    pub(crate) fn health_checked(&self, page: &str, check: &str, is_ok: bool) {
        let status = if is_ok { "success" } else { "error" };
        self.health_check_results.with_label_values(&[page, check]).set(is_ok.into());
        self.health_checks.with_label_values(&[page, check, status]).inc();
    }

    /// Records how long the commit of a batch to the store took.
    pub(crate) fn backend_committed(&self, took: Duration) {
        self.backend_commit_seconds.observe(took.as_secs_f64());
        self.backend_write_seconds.observe(took.as_secs_f64());
    }

    /// Counts the bytes that one applied batch has put.
    pub fn applied(&self, changes: &[Change]) {
        let puts = changes.iter().flat_map(|change| &change.events).filter(|kv| kv.version != 0);
        self.put_bytes.add(puts.map(|kv| (kv.key.len() + kv.value.len()) as i64).sum());
    }

    pub(crate) fn operations(&self, count: Operations) {
        let Operations { ranges, puts, deletes, txns } = count;
        let counters = [&self.ranges, &self.debug_ranges, &self.puts, &self.deletes, &self.txns];
        for (counter, by) in counters.into_iter().zip([ranges, ranges, puts, deletes, txns]).filter(|(_, by)| *by > 0) {
            counter.inc_by(by);
        }
    }

    pub(crate) fn ranged(&self) {
        self.ranges.inc();
        self.debug_ranges.inc();
    }

    pub(crate) fn leases_changed(&self, changes: &[LeaseChange]) {
        for change in changes {
            if let LeaseChange::Granted { ttl_s, .. } = change {
                self.lease_ttls.observe(*ttl_s as f64);
            }
        }
    }

    /// Records how long one step of a compaction took. The apply thread applied no entries in this time.
    pub(crate) fn compaction_paused(&self, took: Duration) {
        self.compaction_pause_millis.observe(took.as_millis() as f64);
        self.index_compaction_pause_millis.observe(took.as_millis() as f64);
    }

    pub fn compacted(&self, took: Duration) {
        self.compaction_millis.observe(took.as_millis() as f64);
        self.compacted_last.set(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64);
    }

    pub(crate) fn learner_promoted(&self) {
        self.learner_promotions.inc();
    }

    /// `reason` becomes the value of a label, and each new value creates a series that is never removed. So
    /// `reason` must be one of the fixed error texts.
    pub(crate) fn learner_not_promoted(&self, reason: &'static str) {
        self.learner_promotions_failed.with_label_values(&[reason]).inc();
    }

    /// The page with these metrics and those of the process.
    pub fn page_with(&self, more: process::Families) -> Vec<u8> {
        self.scrapes_in_flight.inc();
        for code in ["200", "500", "503"] {
            self.scrapes.with_label_values(&[code]);
        }
        for limit in ["quota", "rate", "watches"] {
            self.tenant_refusals.with_label_values(&[limit]);
        }
        for kind in DENIED_KINDS {
            self.denied.with_label_values(&[kind]);
        }
        let mut families = self.registry.gather();
        families.extend(more);
        families.extend(process::process());
        // Encoding fails only at an empty family, and would cut the page off there.
        families.retain(|family| !family.get_metric().is_empty());
        families.sort_by(|a, b| a.name().cmp(b.name()));
        let mut page = Vec::new();
        let _ = TextEncoder::new().encode(&families, &mut page);
        self.scrapes.with_label_values(&["200"]).inc();
        self.scrapes_in_flight.dec();
        page
    }
}
