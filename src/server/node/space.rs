//! The quota of the store, the alarms, and defragmentation.
//!
//! The apply machine decides which requests are refused while an alarm is raised. This module checks requests before
//! they go through the log. It refuses a request that would exceed the quota, and raises the alarm NOSPACE.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use lockstep_core::member::apply::command::Command;
use lockstep_core::member::apply::{Input as ApplyInput, Response, alarm};
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::defrag::File;
use lockstep_core::member::jobs::quota::{Recheck, alarm_for_excess, recheck};
use lockstep_core::member::repair::DOCTOR;
use lockstep_core::mvcc::View;
use lockstep_core::ports::clock::Instant;
use lockstep_host::golang::human_bytes;
use lockstep_host::os::disk_space::DiskSpace;
use lockstep_proto::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest};
use parking_lot::RwLock;
use tokio::sync::Notify;
use tracing::{info, warn};

use super::{Clearance, Node};
use crate::auth::caller::Caller;
use crate::environment::{self, Observation, observe};
use crate::pool::blocking::run_blocking;

/// The quota if `--quota-backend-bytes` is 0.
const DEFAULT_QUOTA_BYTES: i64 = 2 << 30;
/// The largest quota that etcd recommends. A larger one causes a warning.
const MAX_QUOTA_BYTES: i64 = 8 << 30;
/// A defragmented file takes up to this much of the size of its data, because its pages are not full.
const DEFRAGMENTED_PERCENT: u64 = 160;

/// What decides whether the store has room for a write.
pub(crate) struct Space {
    /// The value of `--quota-backend-bytes`.
    quota: AtomicI64,
    /// The path of the store's file.
    store: PathBuf,
    alarms: RwLock<Arc<[AlarmMember]>>,
    disk: Arc<DiskSpace>,
    /// An applied entry has exceeded the quota.
    exceeded: Notify,
    /// The compaction revision at that time.
    exceeded_at: AtomicI64,
}

/// The quota in effect for a value of `--quota-backend-bytes`. A negative value means no quota.
pub(crate) fn quota(flag: i64) -> Option<u64> {
    match flag {
        0 => Some(DEFAULT_QUOTA_BYTES as u64),
        flag => u64::try_from(flag).ok(),
    }
}

pub(crate) fn log_quota(flag: i64) {
    let name = "v3-applier";
    match flag {
        ..0 => info!("quota-name" = name, "quota-size-bytes" = flag, "disabled backend quota"),
        0 => info!(
            "quota-name" = name,
            "quota-size-bytes" = DEFAULT_QUOTA_BYTES,
            "quota-size" = %human_bytes(DEFAULT_QUOTA_BYTES as u64),
            "enabled backend quota with default value"
        ),
        _ => {
            if flag > MAX_QUOTA_BYTES {
                warn!(
                    "quota-name" = name,
                    "quota-size-bytes" = flag,
                    "quota-size" = %human_bytes(flag as u64),
                    "quota-maximum-size-bytes" = MAX_QUOTA_BYTES,
                    "quota-maximum-size" = %human_bytes(MAX_QUOTA_BYTES as u64),
                    "quota exceeds the maximum value"
                );
            }
            info!(
                "quota-name" = name,
                "quota-size-bytes" = flag,
                "quota-size" = %human_bytes(flag as u64),
                "enabled backend quota"
            );
        }
    }
}

impl Space {
    pub(crate) fn new(quota: i64, store: PathBuf) -> Space {
        let (alarms, disk, exceeded, exceeded_at) = Default::default();
        Space { quota: quota.into(), store, alarms, disk, exceeded, exceeded_at }
    }

    pub(crate) fn lift_quota(&self) {
        self.quota.store(-1, Relaxed);
    }

    pub(crate) fn disk(&self) -> &Arc<DiskSpace> {
        &self.disk
    }

    pub(super) fn alarm_refusal(&self, command: Command<'_>) -> Option<EtcdError> {
        alarm::refusal(&self.alarms.read(), command)
    }

    pub(super) fn raised_alarms(&self) -> Arc<[AlarmMember]> {
        self.alarms.read().clone()
    }

    pub(super) fn quota_bytes(&self) -> Option<u64> {
        quota(self.quota.load(Relaxed))
    }

    pub(super) fn set_alarms(&self, now: Vec<AlarmMember>) {
        let before = std::mem::replace(&mut *self.alarms.write(), now.as_slice().into());
        // As in etcd, a line is logged only when the first alarm of a kind is raised, and when the last one is
        // disarmed.
        for kind in [AlarmType::Nospace, AlarmType::Corrupt] {
            let first = |list: &[AlarmMember]| list.iter().find(|a| a.alarm == kind as i32).map(|a| a.member_id);
            let name = kind.as_str_name();
            match (first(&before), first(&now)) {
                (None, Some(from)) if kind == AlarmType::Corrupt => {
                    warn!(alarm = name, from = %format_args!("{from:x}"), advice = DOCTOR, "alarm raised");
                }
                (None, Some(from)) => warn!(alarm = name, from = %format_args!("{from:x}"), "alarm raised"),
                (Some(from), None) => warn!(alarm = name, from = %format_args!("{from:x}"), "alarm disarmed"),
                _ => {}
            }
        }
    }

    /// The quota as `Status` and the metric `etcd_server_quota_backend_bytes` report it. Without a quota, they report
    /// the flag's negative value.
    pub(crate) fn reported_quota(&self) -> i64 {
        match self.quota.load(Relaxed) {
            0 => DEFAULT_QUOTA_BYTES,
            flag => flag,
        }
    }
}

impl Node {
    /// Refuses a request that would exceed the quota. Before that, raises the alarm NOSPACE for this member. A
    /// replica leaves both to the voters.
    pub(crate) fn check_quota(
        &self,
        request: &InternalRaftRequest,
    ) -> impl Future<Output = Result<(), EtcdError>> + Send + use<'_> {
        let fits = |request: &InternalRaftRequest, size_bytes| {
            Command::of(request).is_none_or(|command| alarm::fits_quota(self.quota_bytes(), size_bytes, command))
        };
        let exceeds = !fits(request, self.views.peek(View::size_bytes)) && !self.is_replica();
        let excess = exceeds.then(|| Box::new(request.clone()));
        async move {
            let Some(request) = excess else { return Ok(()) };
            Box::pin(self.find_space(move |size_bytes| fits(&request, size_bytes))).await
        }
    }

    /// Carries out what [`recheck`] decides.
    async fn find_space(&self, fits: impl Fn(u64) -> bool) -> Result<(), EtcdError> {
        let deadline = tokio::time::Instant::now() + self.request_timeout / 2;
        self.confirm().await.map_err(|_| EtcdError::NoSpace)?;
        loop {
            let is_overdue = tokio::time::Instant::now() >= deadline;
            match self.views.peek(|view| recheck(self.member_id, view, &fits, is_overdue)) {
                Recheck::Admit => return Ok(()),
                Recheck::Wait { pause_ms } => {
                    observe(|| Observation::AwaitsSpace);
                    tokio::time::sleep(Duration::from_millis(pause_ms)).await;
                }
                Recheck::Refuse { alarm } => {
                    if let Some(alarm) = alarm {
                        let _ = self.propose(&Caller::Member, *alarm).await;
                    }
                    return Err(EtcdError::NoSpace);
                }
            }
        }
    }

    /// Raises the alarm NOSPACE for this member. The apply thread calls this method when the request that it has
    /// just applied exceeded the quota.
    pub(crate) fn ask_for_alarm(&self) {
        let quota = self.space.quota.load(Relaxed);
        warn!(
            "quota-size-bytes" = quota,
            "quota-size" = %human_bytes(quota.max(0) as u64),
            error = %EtcdError::NoSpace,
            "message exceeded backend quota; raising alarm"
        );
        self.space.exceeded_at.store(self.compact_revision(), Relaxed);
        self.space.exceeded.notify_one();
    }

    /// Carries out [`Node::ask_for_alarm`], and never returns.
    pub(crate) async fn raise_alarms(&self) {
        loop {
            self.space.exceeded.notified().await;
            let exceeded_at = self.space.exceeded_at.load(Relaxed);
            if self.confirm().await.is_ok()
                && let Some(alarm) = alarm_for_excess(self.member_id, exceeded_at, &self.newest(Clearance::MEMBER))
            {
                self.propose_and_forget(alarm);
            }
        }
    }

    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        self.space.quota_bytes()
    }

    /// Releases the disk space that the store's file no longer needs. Reads and writes continue during this time.
    pub(crate) async fn defragment(&self) -> Result<(), String> {
        info!("starting defragment");
        let _not_serving = self.lifecycle.defragmenting();
        let id = self.registries.next_id();
        let answer = self.registries.current().ask(id, ApplyInput::Defragment { id }, Instant(u64::MAX)).await;
        let done = match answer {
            Ok(Response::Defragmented(done)) => done,
            Ok(other) => unreachable!("the apply machine was asked to defragment and says {other:?}"),
            Err(error) => Err(error.to_string()),
        };
        match &done {
            Ok(()) => info!("finished defragment"),
            Err(error) => warn!(error = %error, "failed to defragment"),
        }
        done
    }

    /// `None` if the store's file cannot be looked at.
    pub(crate) async fn measure_file(&self) -> Option<File> {
        let path = self.space.store.clone();
        // The file can be longer than the space that it takes on the disk.
        let file_bytes = match environment::store_file_bytes() {
            Some(bytes) => bytes,
            None => run_blocking(move || path.metadata()).await.ok()?.ok()?.blocks() * 512,
        };
        Some(File { file_bytes, data_bytes: self.newest(Clearance::MEMBER).packed_size_bytes() })
    }

    /// `--bootstrap-defrag-threshold-megabytes`: defragments the store after the start, if that frees at least
    /// `threshold_bytes`.
    pub(crate) async fn defragment_at_start(&self, threshold_bytes: u64) {
        let Some(File { file_bytes: used_bytes, data_bytes: needed_bytes }) = self.measure_file().await else { return };
        if used_bytes.saturating_sub(needed_bytes / 100 * DEFRAGMENTED_PERCENT) >= threshold_bytes {
            // An error is in the log.
            let _ = self.defragment().await;
            return;
        }
        info!(
            "current-db-size-bytes" = used_bytes,
            "current-db-size" = %human_bytes(used_bytes),
            "current-db-size-in-use-bytes" = needed_bytes,
            "current-db-size-in-use" = %human_bytes(needed_bytes),
            "bootstrap-defrag-threshold-bytes" = threshold_bytes,
            "bootstrap-defrag-threshold" = %human_bytes(threshold_bytes),
            "Skipping defragmentation"
        );
    }
}
