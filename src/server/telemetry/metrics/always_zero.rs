//! etcd's metrics for things that do not exist in this server: bbolt's steps within a commit, and `.snap` files. These
//! metrics are exported with the value zero, because some monitors treat a missing metric as a failure.

use super::maker::Maker;

const HISTOGRAMS: &[(&str, &str)] = &[
    (
        "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
        "The latency distributions of commit.rebalance called by bboltdb backend.",
    ),
    (
        "etcd_debugging_disk_backend_commit_spill_duration_seconds",
        "The latency distributions of commit.spill called by bboltdb backend.",
    ),
    (
        "etcd_debugging_snap_save_marshalling_duration_seconds",
        "The marshalling cost distributions of save called by snapshot.",
    ),
    ("etcd_debugging_snap_save_total_duration_seconds", "The total latency distributions of save called by snapshot."),
    ("etcd_snap_db_fsync_duration_seconds", "The latency distributions of fsyncing .snap.db file"),
    ("etcd_snap_fsync_duration_seconds", "The latency distributions of fsync called by snap."),
];

pub(super) fn register(make: &mut Maker) {
    for (name, help) in HISTOGRAMS {
        make.histogram(name, help, (0.001, 14));
    }
}
