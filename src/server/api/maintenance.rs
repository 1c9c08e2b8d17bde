//! `etcdserverpb.Maintenance`: status, alarms, snapshots, defragmentation, leadership transfer, and hashes by which
//! members can be compared.

use std::sync::Arc;
use std::time::Instant;

use lockstep_core::ETCD_VERSION;
use lockstep_core::member::apply::Response as Applied;
use lockstep_core::member::error::EtcdError;
use lockstep_core::mvcc::read::{Error as StoreError, Read};
use lockstep_core::mvcc::{View, read_newest};
use lockstep_host::report::Code;
use lockstep_proto::etcdserverpb::alarm_request::AlarmAction;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest, maintenance_server};
use tonic::{Request, Response, Status};

use super::downgrade::downgrade;
use super::kv::unexpected;
use super::snapshot::{SnapshotStream, Snapshots};
use super::{damage, status, store_status};
use crate::cluster::reconfigure::Reconfigure;
use crate::node::{Clearance, Node};
use crate::pool::blocking::run_hash;

pub(super) struct Maintenance {
    node: Arc<Node>,
    reconfigure: Arc<Reconfigure>,
    snapshots: Snapshots,
}

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl maintenance_server::Maintenance for Maintenance {
    /// As in etcd, listing the alarms waits for a quorum, and `endpoint health` relies on that. In etcd the request
    /// goes through the log; here it waits for a linearizable view.
    async fn alarm(&self, request: Request<pb::AlarmRequest>) -> Answer<pb::AlarmResponse> {
        self.node.admit_user(&request, request.get_ref()).await?;
        if request.get_ref().action != AlarmAction::Get as i32 {
            let alarm = InternalRaftRequest { alarm: Some(*request.get_ref()), ..Default::default() };
            let change = async |caller| Ok(self.node.propose(&caller, alarm).await?);
            return match self.node.administrate(&request, change).await? {
                Applied::Alarm(mut response) => {
                    self.node.fill(&mut response.header);
                    Ok(Response::new(response))
                }
                other => Err(unexpected(other)),
            };
        }
        let request = request.into_inner();
        self.node.confirm().await.map_err(status)?;
        let raised = self.node.raised_alarms();
        let wanted = |kind| request.alarm == pb::AlarmType::None as i32 || request.alarm == kind;
        let alarms = raised.iter().filter(|a| wanted(a.alarm)).cloned().collect();
        Ok(Response::new(pb::AlarmResponse { header: self.node.header(self.node.revision()), alarms }))
    }

    async fn status(&self, request: Request<pb::StatusRequest>) -> Answer<pb::StatusResponse> {
        let caller = self.node.admit_at_learner(&request).await?;
        let cleared = self.node.clear(&caller, |_, _| self.node.require_user(&caller));
        let view = self.node.newest(cleared.map_err(|error| self.node.users.denials.deny(&caller, &request, error))?);
        let status = self.node.shown_status();
        let is_learner = self.node.is_learner();
        let membership = self.node.membership();
        let downgrade = membership.downgrade();
        let mut errors = if status.leader == 0 { vec![EtcdError::NoLeader.message().to_owned()] } else { Vec::new() };
        let raised = self.node.raised_alarms();
        // The text that Go prints for an `AlarmMember`.
        errors.extend(raised.iter().map(|a| format!("memberID:{} alarm:{}", a.member_id, a.alarm().as_str_name())));
        if self.node.upkeep.has_lost_files() {
            errors.push(Code::FilesLost.status_error().to_owned());
        }
        if self.node.space.disk().is_lacking() {
            errors.push(Code::DiskFull.status_error().to_owned());
        }
        if let Some(reason) = self.node.lifecycle.diverted() {
            errors.push(format!("lockstep: this member sends its clients away: {reason}"));
        }
        if view.known_damage() > 0 {
            errors.push(Code::DamagedRows.status_error().to_owned());
        }
        Ok(with_version(pb::StatusResponse {
            header: self.node.header(view.rev()),
            version: ETCD_VERSION.to_owned(),
            db_size: view.size_bytes() as i64,
            db_size_in_use: view.size_in_use_bytes() as i64,
            leader: status.leader,
            raft_index: status.commit,
            raft_term: status.term,
            raft_applied_index: view.applied_index(),
            errors,
            is_learner,
            storage_version: membership.storage_version().to_string(),
            db_size_quota: self.node.space.reported_quota(),
            downgrade_info: Some(pb::DowngradeInfo {
                enabled: downgrade.enabled,
                target_version: downgrade.target.clone(),
            }),
        }))
    }

    async fn defragment(&self, request: Request<pb::DefragmentRequest>) -> Answer<pb::DefragmentResponse> {
        self.node.maintain(&request, async |_| self.node.defragment().await.map_err(Status::unknown)).await?;
        Ok(Response::new(pb::DefragmentResponse::default()))
    }

    async fn hash(&self, request: Request<pb::HashRequest>) -> Answer<pb::HashResponse> {
        let clearance = self.node.admit_root(&request).await?;
        let started = Instant::now();
        let (revision, hash) = self.hash_newest(clearance, |view| Ok((view.rev(), view.hash()?))).await?;
        self.node.telemetry.metrics.hash_seconds.observe(started.elapsed().as_secs_f64());
        Ok(Response::new(pb::HashResponse { header: self.node.header(revision), hash }))
    }

    async fn hash_kv(&self, request: Request<pb::HashKvRequest>) -> Answer<pb::HashKvResponse> {
        let clearance = self.node.admit_root(&request).await?;
        let at = request.into_inner().revision;
        let started = Instant::now();
        let (revision, hash) = match self.node.views.compaction_hashes().at(at) {
            Some(kept) => (self.node.newest(clearance).rev(), kept),
            None => self.hash_newest(clearance, move |view| Ok((view.rev(), view.hash_kv(at)?))).await?,
        };
        self.node.telemetry.metrics.hash_kv_seconds.observe(started.elapsed().as_secs_f64());
        Ok(Response::new(pb::HashKvResponse {
            header: self.node.header(revision),
            hash: hash.hash,
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        }))
    }

    type SnapshotStream = SnapshotStream;

    async fn snapshot(&self, request: Request<pb::SnapshotRequest>) -> Answer<Self::SnapshotStream> {
        self.node
            .maintain(&request, async |clearance| self.snapshots.send(&self.node, clearance))
            .await
            .map(Response::new)
    }

    async fn move_leader(&self, request: Request<pb::MoveLeaderRequest>) -> Answer<pb::MoveLeaderResponse> {
        let change = async |_| Ok(self.reconfigure.move_leader(request.get_ref().target_id).await?);
        self.node.administrate(&request, change).await?;
        // As in etcd, the response has no header.
        Ok(Response::new(pb::MoveLeaderResponse::default()))
    }

    async fn downgrade(&self, request: Request<pb::DowngradeRequest>) -> Answer<pb::DowngradeResponse> {
        let change = async |caller| Ok(downgrade(&self.node, &caller, request.get_ref()).await?);
        let version = self.node.administrate(&request, change).await?.short();
        let header = self.node.header(self.node.revision());
        Ok(Response::new(pb::DowngradeResponse { header, version }))
    }
}

impl Maintenance {
    pub(super) fn new(node: Arc<Node>, reconfigure: Arc<Reconfigure>) -> Maintenance {
        Maintenance { node, reconfigure, snapshots: Snapshots::default() }
    }

    /// Hashes the newest view on the blocking pool. After damage, it reads again when a peer has sent the rows.
    async fn hash_newest<T: Send + 'static>(
        &self,
        clearance: Clearance,
        read: impl Fn(&View) -> Result<T, StoreError> + Clone + Send + 'static,
    ) -> Result<T, Status> {
        loop {
            let (node, read, progress) = (self.node.clone(), read.clone(), self.node.mending.progress());
            let reading = run_hash(move || read_newest(|| node.newest(clearance), |view| read(view)));
            let read = reading.await.map_err(|e| Status::internal(format!("the read did not complete: {e}")))?;
            let deadline = tokio::time::Instant::now() + self.node.request_timeout;
            if !matches!(read, Err(StoreError::Storage(_))) || !self.node.mending.wait(progress, deadline).await {
                return read.map_err(|error| damage::for_root(store_status(error)));
            }
        }
    }
}

/// Adds the version of Lockstep as a header, which etcd does not have. So clients can tell the two apart, also at URLs
/// that serve only gRPC.
fn with_version<T>(message: T) -> Response<T> {
    let mut response = Response::new(message);
    response
        .metadata_mut()
        .insert("lockstep-version", lockstep_core::VERSION.parse().expect("a version has plain characters"));
    response
}
