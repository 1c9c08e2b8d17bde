//! Downgrades of the cluster, as the operator requests them. The checks, their order and the answers are etcd's, with
//! two additions. A target below the oldest release that can run beside Lockstep is invalid. And `cancel` also ends the
//! move of a cluster from etcd to Lockstep, see [`version`](crate::member::membership::version).

use lockstep_proto::etcdserverpb::downgrade_request::DowngradeAction;
use lockstep_proto::etcdserverpb::{DowngradeInfoSetRequest, DowngradeRequest, InternalRaftRequest};
use tracing::warn;

use super::caller::Caller;
use super::jobs::cluster_version::ask_members;
use super::node::Node;
use crate::member::error::EtcdError;
use crate::member::membership::version::Version;

impl Node {
    /// Returns the cluster version. The leader changes it only later.
    pub(super) async fn downgrade(&self, caller: &Caller, request: &DowngradeRequest) -> Result<Version, EtcdError> {
        let action = DowngradeAction::try_from(request.action).map_err(|_| EtcdError::UnknownMethod)?;
        let target = || Version::parse_target(&request.version).ok_or(EtcdError::WrongDowngradeVersionFormat);
        let version = || self.membership().cluster_version().ok_or(EtcdError::ClusterVersionUnavailable);
        match action {
            DowngradeAction::Validate => {
                let (target, before) = (target()?, version()?);
                self.validate_downgrade(target).await?;
                return Ok(before);
            }
            DowngradeAction::Enable => {
                let enabled = async {
                    let target = target()?;
                    self.validate_downgrade(target).await?;
                    self.set_downgrade(caller, true, Some(target)).await
                };
                enabled.await.inspect_err(|error| warn!(%error, "reject downgrade request"))?;
            }
            DowngradeAction::Cancel => {
                if let Err(error) = self.cancel_downgrade(caller).await {
                    warn!(%error, "failed to cancel downgrade");
                    // As in etcd, the client does not learn of a failure. But during a move, an operator would take a
                    // success for its end.
                    if self.membership().keeps_version() {
                        return Err(error);
                    }
                }
            }
        }
        version()
    }

    async fn validate_downgrade(&self, target: Version) -> Result<(), EtcdError> {
        self.confirm().await?;
        let membership = self.membership();
        let version = membership.cluster_version().ok_or(EtcdError::ClusterVersionUnavailable)?;
        if target != version.previous() || target < Version::OLDEST_PEER {
            return Err(EtcdError::InvalidDowngradeTargetVersion);
        }
        if membership.downgrade().enabled { Err(EtcdError::DowngradeInProcess) } else { Ok(()) }
    }

    async fn cancel_downgrade(&self, caller: &Caller) -> Result<(), EtcdError> {
        self.confirm().await?;
        let membership = self.membership();
        let reports = if membership.keeps_version() { ask_members(self).await } else { Vec::new() };
        // While an etcd of the cluster's version is a member, the version could not rise now. It must not rise
        // unasked when that etcd is exchanged. A stopped member may return as such an etcd.
        let is_free = membership.keeps_version() && !membership.is_held_by_etcd(&reports);
        let raises = is_free && reports.iter().all(Option::is_some);
        if !membership.downgrade().enabled && !raises {
            return Err(if is_free { EtcdError::Unhealthy } else { EtcdError::NoInflightDowngrade });
        }
        let before = membership.downgrade().to().map_or(Version::OWN, |target| target.next().min(Version::OWN));
        // The leader may be about to lower the version. It raises it again afterwards.
        let raises = raises || membership.cluster_version() == Some(before);
        self.set_downgrade(caller, false, raises.then_some(before)).await
    }

    async fn set_downgrade(&self, caller: &Caller, enabled: bool, version: Option<Version>) -> Result<(), EtcdError> {
        let ver = version.map(|version| version.to_string()).unwrap_or_default();
        let downgrade_info_set = Some(DowngradeInfoSetRequest { enabled, ver });
        let request = InternalRaftRequest { downgrade_info_set, ..Default::default() };
        self.propose(caller, request).await.map(drop)
    }
}
