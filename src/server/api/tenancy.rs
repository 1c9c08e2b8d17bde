//! `locksteppb.Tenancy`: tenants, and the sizes of prefixes. etcd has no such service.

use std::sync::Arc;

use lockstep_core::member::apply::Response as Applied;
use lockstep_core::member::apply::command::Command;
use lockstep_core::member::fair::cost;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::mvcc::folders;
use lockstep_core::mvcc::read::prefix_end;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, RangeRequest};
use lockstep_proto::locksteppb::{self as pb, tenancy_server};
use lockstep_proto::method::Method;
use tonic::{Request, Response, Status};

use super::asked::Asked;
use super::kv::unexpected;
use crate::node::{Consistency, Node};
use crate::pool::blocking::run_in_turn;

/// More than the largest valid tenant takes.
pub(super) const REQUEST_BYTES: usize = 48 << 10;

pub(super) struct Tenancy(pub Arc<Node>);

type Answer<T> = Result<Response<T>, Status>;

#[tonic::async_trait]
impl tenancy_server::Tenancy for Tenancy {
    async fn change(&self, request: Request<pb::TenantChange>) -> Answer<pb::TenantList> {
        let (node, change) = (&self.0, request.get_ref());
        let work = async |caller| {
            node.confirm().await?;
            // Even a refused entry would close the way back to an earlier release.
            let (name, _) = node.fairness.tenants().after(change).map_err(Status::failed_precondition)?;
            let old = Vec::from_iter(Generation::Tenants.unknown_to_running(&node.membership()).map(|m| m.shown()));
            let old = old.join(", ");
            if !old.is_empty() {
                return Err(Status::failed_precondition(format!(
                    "these members run a release without tenants: {old}; upgrade them first"
                )));
            }
            let entry = InternalRaftRequest { tenant_change: Some(change.clone().into()), ..Default::default() };
            match node.propose(&caller, entry).await? {
                Applied::TenantChanged(result) => result.map_err(Status::failed_precondition)?,
                other => return Err(unexpected(other)),
            }
            let tenants = Vec::from_iter(node.fairness.tenants().named(name).map(|tenant| tenant.status()));
            Ok(Response::new(pb::TenantList { tenants }))
        };
        node.administrate(&request, work).await
    }

    async fn list(&self, request: Request<pb::TenantListRequest>) -> Answer<pb::TenantList> {
        self.0.admit_root(&request).await?;
        self.0.confirm().await?;
        let tenants = match (self.0.fairness.tenants(), request.get_ref().name.as_str()) {
            (tenants, "") => tenants.all().map(|tenant| tenant.status()).collect(),
            (tenants, name) => vec![tenants.named(name).map_err(Status::not_found)?.status()],
        };
        Ok(Response::new(pb::TenantList { tenants }))
    }

    async fn sizes(&self, request: Request<pb::SizesRequest>) -> Answer<pb::SizesResponse> {
        let (node, wanted) = (&self.0, request.get_ref().clone());
        let caller = node.admit(&request).await?;
        folders::check(&wanted).map_err(Status::invalid_argument)?;
        let key = if wanted.prefix.is_empty() { vec![0] } else { wanted.prefix.clone() }.into();
        let range = RangeRequest { key, range_end: prefix_end(&wanted.prefix), keys_only: true, ..Default::default() };
        let mut asked = Asked::new(node, caller, pb::SizesRequest::PATH, &request, Some(Command::Range(&range)));
        asked.paced(node).await?;
        let view = asked.waited(node.sealed_view(Consistency::Linearizable).await.map_err(Status::from))?;
        let view = view.open(asked.clear_read(node, Command::Range(&range), request.get_ref())?);
        let share = asked.share(cost::of_ranges(&view, [&range]));
        let found = run_in_turn(share, move || folders::sizes(&view, &wanted)).await;
        asked.end();
        let found = found.map_err(|error| Status::internal(format!("the count did not complete: {error}")))?;
        Ok(Response::new(found))
    }
}
