//! The cluster version, and the rules by which the leader changes it.
//!
//! The cluster version is the oldest release that may run as a member. The leader raises it when all members run newer
//! releases, and lowers it when the operator has enabled a downgrade. An etcd that is older than the cluster version
//! stops permanently when it applies the entry that sets it.
//!
//! The rules are etcd's, with one exception. A cluster version from 3.1 to 3.6 can only come from etcds, so the cluster
//! is being moved to Lockstep, or back. If the version rose when the last etcd is replaced, no etcd of that release
//! could return. So the version is [kept](Membership::keeps_version) until the operator cancels the "downgrade".

use std::fmt;

use lockstep_proto::etcdserverpb::DowngradeInfoSetRequest;
use serde::{Deserialize, Serialize};

use super::Membership;
use crate::interop::etcd::CLUSTER_VERSION;
use crate::mvcc::read::Error;
use crate::mvcc::{Bucket, Buckets, Store};

/// The major and the minor number of a release, which are all that members compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    pub major: i64,
    pub minor: i64,
}

impl Version {
    /// The release whose behaviour this build reproduces.
    pub const OWN: Version = Version { major: 3, minor: 7 };
    /// The oldest etcd release that can run in the same cluster as this member. An older one does not know how the
    /// leader sets names and the cluster version, and would stop permanently.
    pub const OLDEST_PEER: Version = Version { major: 3, minor: 5 };
    /// The cluster version while not all members have reported their releases. Every etcd 3 supports it.
    pub const LOWEST: Version = Version { major: 3, minor: 0 };

    /// Parses a semantic version such as `3.7.5` or `3.8.0-rc.1+build`, and accepts the same texts as etcd.
    pub fn parse(text: &str) -> Option<Version> {
        let (text, metadata) = text.split_once('+').unwrap_or((text, ""));
        let (text, pre_release) = text.split_once('-').unwrap_or((text, ""));
        let mut numbers = text.splitn(3, '.').map(|number| number.parse::<i64>().ok());
        let (major, minor, _patch) = (numbers.next()??, numbers.next()??, numbers.next()??);
        (is_identifier(pre_release) && is_identifier(metadata)).then_some(Version { major, minor })
    }

    /// Parses the target of a downgrade, in which the patch level may be left out.
    pub fn parse_target(text: &str) -> Option<Version> {
        Version::parse(text).or_else(|| Version::parse(&format!("{text}.0")))
    }

    /// The version to which a cluster of this version can be downgraded.
    pub fn previous(self) -> Version {
        Version { minor: self.minor - 1, ..self }
    }

    pub fn next(self) -> Version {
        Version { minor: self.minor.saturating_add(1), ..self }
    }

    /// Without the patch level, as in responses.
    pub fn short(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }
}

/// With the patch level 0, as in log entries.
impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.0", self.major, self.minor)
    }
}

/// Whether the text may follow the `-` or the `+` of a semantic version.
fn is_identifier(text: &str) -> bool {
    let is_part = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    text.is_empty() || text.split('.').all(is_part)
}

/// The state of a downgrade. The store has it as etcd's JSON, with additional fields that an etcd ignores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Downgrade {
    /// Such as `3.6.0`; empty if no downgrade is enabled.
    #[serde(rename = "target-version")]
    pub target: String,
    pub enabled: bool,
    /// Whether the operator has cancelled through a Lockstep member. The leader may then raise the version once.
    #[serde(rename = "lockstepRaises", skip_serializing_if = "std::ops::Not::not")]
    raises: bool,
    /// The version from before a cancelled downgrade, beyond which it is not raised. Empty for [`Version::OWN`].
    #[serde(rename = "lockstepRaisesTo", skip_serializing_if = "String::is_empty")]
    raises_to: String,
    /// The index of the last log entry that has lowered the cluster version. Earlier entries may set a version that
    /// stops an older etcd.
    #[serde(rename = "lockstepLoweredAt", skip_serializing_if = "super::is_zero")]
    lowered_at: u64,
}

impl Downgrade {
    /// The target, while the downgrade is enabled.
    pub fn to(&self) -> Option<Version> {
        if self.enabled { Version::parse(&self.target) } else { None }
    }
}

/// What a member reports to the leader.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    pub release: Version,
    /// The cluster version that the member knows.
    pub cluster: Option<Version>,
    /// Whether the member runs Lockstep, which supports every cluster version from [`Version::OLDEST_PEER`] on.
    pub is_lockstep: bool,
}

/// The leader's decision about the cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Stay,
    Set(Version),
    /// Every member supports a higher version, but the operator has not ended the move from etcd to Lockstep yet.
    Keep,
    /// A downgrade is enabled that is impossible from the current cluster version, or with the current members.
    CannotDowngrade,
}

const DOWNGRADE: &[u8] = b"downgrade";

impl Membership {
    pub(super) fn load_versions(&mut self, store: &impl Buckets) -> Result<(), Error> {
        if let Some(version) = store.entry(Bucket::Cluster, CLUSTER_VERSION.as_bytes())? {
            self.version = Some(String::from_utf8_lossy(&version).into_owned());
        }
        if let Some(newer) = self.cluster_version().filter(|version| *version > Version::OWN) {
            let own = Version::OWN;
            let text = format!("the cluster version is {newer}, but this release of Lockstep supports only {own}");
            return Err(Error::Storage(text));
        }
        if let Some(json) = store.entry(Bucket::Cluster, DOWNGRADE)? {
            let wrong = |e| Error::Storage(format!("the state of the downgrade is not JSON: {e}"));
            self.downgrade = serde_json::from_slice(&json).map_err(wrong)?;
        }
        Ok(())
    }

    /// The cluster version as text; `None` until a leader has set it.
    pub fn version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    pub fn cluster_version(&self) -> Option<Version> {
        self.version().and_then(Version::parse)
    }

    pub fn downgrade(&self) -> &Downgrade {
        &self.downgrade
    }

    /// The version that etcd gives its storage while the cluster has this version. Up to 3.5, the storage does not
    /// record its version.
    pub fn storage_version(&self) -> Version {
        self.cluster_version().map_or(Version::OLDEST_PEER, |version| version.max(Version::OLDEST_PEER))
    }

    /// Applies the log entry with this index, which sets the cluster version. Returns whether the version is valid. An
    /// etcd stops if it is not.
    pub fn apply_version(&mut self, store: &mut Store, version: &str, index: u64) -> bool {
        let Some(new) = Version::parse(version) else { return false };
        if self.cluster_version().is_some_and(|old| new < old) {
            sometimes!("cluster version lowered");
            self.downgrade.lowered_at = index;
            self.save_downgrade(store);
        } else if self.cluster_version() != Some(new) && std::mem::take(&mut self.downgrade.raises) {
            // If etcds have limited this step, the new version is kept for them.
            self.downgrade.raises_to.clear();
            self.save_downgrade(store);
        }
        store.bucket_put(Bucket::Cluster, CLUSTER_VERSION.as_bytes(), version.as_bytes());
        self.version = Some(version.to_owned());
        true
    }

    /// Applies a log entry that enables or ends a downgrade. Lockstep members name a version even if the operator
    /// cancels, see [`Downgrade::raises`]. An etcd ignores it.
    pub fn apply_downgrade(&mut self, store: &mut Store, set: &DowngradeInfoSetRequest) {
        let target = if set.enabled { set.ver.clone() } else { String::new() };
        let raises = !set.enabled && !set.ver.is_empty();
        let is_limited = raises && Version::parse(&set.ver).is_some_and(|version| version < Version::OWN);
        let raises_to = if is_limited { set.ver.clone() } else { String::new() };
        self.downgrade = Downgrade { target, enabled: set.enabled, raises, raises_to, ..self.downgrade };
        self.save_downgrade(store);
    }

    fn save_downgrade(&self, store: &mut Store) {
        let json = serde_json::to_vec(&self.downgrade).expect("strings and numbers");
        store.bucket_put(Bucket::Cluster, DOWNGRADE, &json);
    }

    /// The index up to which the log must not be sent to other members, because it may set a cluster version that is
    /// too new for them. A member that needs these entries is sent a snapshot.
    pub(crate) fn obsolete_log(&self) -> Option<u64> {
        self.downgrade.lowered_at.checked_sub(1).filter(|index| *index > 0)
    }

    /// Whether the cluster version is one that only etcds can have set, and that Lockstep does not raise by itself.
    pub fn keeps_version(&self) -> bool {
        let limit = Version::parse(&self.downgrade.raises_to).unwrap_or(Version::OWN);
        let may_rise = |version| self.downgrade.raises && version < limit;
        let is_kept = |version| version > Version::LOWEST && version < Version::OWN && !may_rise(version);
        self.cluster_version().is_some_and(is_kept)
    }

    /// Whether a member may be an etcd that supports no higher cluster version, although Lockstep does. The move to
    /// Lockstep cannot be ended then. `reports` are those of [`Membership::decide_version`].
    pub fn is_held_by_etcd(&self, reports: &[Option<Report>]) -> bool {
        let Some(version) = self.cluster_version().filter(|version| *version < Version::OWN) else { return false };
        let has_etcds = self.members().any(|member| !self.has_announced(member.id));
        reports.iter().any(|report| report.map_or(has_etcds, |report| report.release <= version))
    }

    /// Decides on the next cluster version. `reports` has an element for every member; `None` for a member that has not
    /// answered.
    pub fn decide_version(&self, reports: &[Option<Report>]) -> Decision {
        let answers = || reports.iter().flatten();
        let is_complete = reports.iter().all(Option::is_some);
        let lowest = answers().map(|report| report.release).min().unwrap_or(Version::LOWEST);
        let Some(version) = self.cluster_version() else {
            // Other members may know a version that this one has missed.
            let known = answers().filter_map(|report| report.cluster).max();
            let first = if is_complete { lowest } else { Version::LOWEST };
            return Decision::Set(known.map_or(first, |known| known.min(lowest)));
        };
        if !is_complete {
            return Decision::Stay;
        }
        if self.downgrade.enabled {
            let target = self.downgrade.to();
            let is_next = target == Some(version.previous()) && target >= Some(Version::OLDEST_PEER);
            let mut etcds = answers().filter(|report| !report.is_lockstep);
            return match target {
                Some(target) if target == version => Decision::Stay,
                Some(target) if is_next && etcds.all(|etcd| etcd.release.previous() <= target) => Decision::Set(target),
                _ => Decision::CannotDowngrade,
            };
        }
        match version < lowest && version.major == lowest.major {
            true if self.keeps_version() => Decision::Keep,
            true => Decision::Set(Version::parse(&self.downgrade.raises_to).map_or(lowest, |limit| limit.min(lowest))),
            false => Decision::Stay,
        }
    }

    /// Whether every member runs the release to which the cluster is being downgraded, so that the downgrade is over.
    pub fn is_downgraded(&self, reports: &[Option<Report>]) -> bool {
        let runs = |target| move |report: &Option<Report>| report.is_some_and(|report| report.release == target);
        self.downgrade.to().is_some_and(|target| reports.iter().all(runs(target)))
    }
}
