//! Whether the controller manager has been stopped or restarted since a deletion.
//!
//! Its garbage collector remembers the UIDs of deleted owners. If it sees a returning dependent before the owner, it
//! trusts that memory, and deletes the dependent. A new process has no such memory. Each process has an identity of its
//! own in the Lease by which it leads, renews that every two seconds, and exits when it cannot.

use std::time::{Duration, Instant};

use bytes::Bytes;
use jiff::Timestamp;
use lockstep_host::text::time;
use lockstep_proto::mvccpb::KeyValue;

use super::super::shown;
use super::super::states::State;
use super::rules::{CONTROLLERS, SKIP};
use crate::Failure;
use crate::client::Client;
use crate::commands::snapshot::failed;
use crate::kubernetes::value::StoredValue;
use crate::progress::Stages;

pub(super) const NEED: &str = "Owners return with their dependents, so kube-controller-manager must be stopped, or \
                               must have been restarted since the deletion. Otherwise it deletes the \
                               dependents again";
const HOW: &str = "With kubeadm, move kube-controller-manager.yaml out of /etc/kubernetes/manifests on each node of \
                   the control plane, run this command again, and move the file back";
const DEFAULT_LEASE_SECONDS: u64 = 15;
const MAX_LEASE_SECONDS: u64 = 300;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How the controller manager has lost its memory.
#[derive(PartialEq, Eq)]
pub(super) enum ControllerManager {
    Stopped,
    Restarted,
}

struct LeaderLease {
    mod_revision: i64,
    /// `None` if the value is encrypted.
    holder: Option<String>,
    duration: Duration,
    /// The time since its renewal, if the clocks agree.
    age: Duration,
}

/// Fails if the process that ran at revision `deleted_by` may still run.
pub(super) fn check(
    client: &Client,
    registry: &[u8],
    deleted_by: i64,
    stages: &mut Stages,
) -> Result<ControllerManager, Failure> {
    let key = Bytes::from([registry, b"leases/kube-system/kube-controller-manager"].concat());
    let read =
        |revision| -> Result<_, Failure> { Ok(State::Cluster(client, revision).get_one(&key)?.map(LeaderLease::of)) };
    let (then, started) = (read(deleted_by)?, Instant::now());
    let Some(first) = read(0)? else {
        return Err(failed(format!(
            "{NEED}. There is no Lease {} that would show this. Stop or restart it, and give --{}={CONTROLLERS}",
            shown(&key),
            SKIP.name
        )));
    };
    // Clocks can differ, so even a Lease that looks expired is watched for longer than a renewal takes.
    let silence = first.duration.saturating_sub(first.age).max(first.duration / 5);
    loop {
        let now = read(0)?;
        let [before, holder] = [&then, &now].map(|lease| lease.as_ref().map(|lease| &lease.holder));
        if before != holder && ![before, holder].contains(&Some(&None)) {
            return Ok(ControllerManager::Restarted);
        }
        if now.is_some_and(|now| now.mod_revision != first.mod_revision) {
            return Err(failed(format!(
                "{NEED}. Its Lease shows that it runs, and shows no restart since revision {deleted_by}. {HOW}"
            )));
        }
        if started.elapsed() > silence {
            return Ok(ControllerManager::Stopped);
        }
        let [waited, total] = [started.elapsed(), silence].map(|time| time.as_millis() as u64);
        stages.share("waiting for the Lease of kube-controller-manager to end", waited, total);
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl LeaderLease {
    fn of(KeyValue { value, mod_revision, .. }: KeyValue) -> LeaderLease {
        let spec = StoredValue::of(&value, true).object().map(|lease| lease.tree()["spec"].take());
        let holder = spec.as_ref().map(|spec| spec["holderIdentity"].as_str().unwrap_or_default().to_owned());
        let spec = spec.unwrap_or_default();
        let seconds = spec["leaseDurationSeconds"].as_u64().unwrap_or(DEFAULT_LEASE_SECONDS).min(MAX_LEASE_SECONDS);
        let renewed = spec["renewTime"].as_str().and_then(|text| text.parse::<Timestamp>().ok());
        let age_ms = renewed.map_or(0, |renewed| time::unix_ms().saturating_sub(renewed.as_millisecond() as u64));
        LeaderLease { mod_revision, holder, duration: Duration::from_secs(seconds), age: Duration::from_millis(age_ms) }
    }
}
