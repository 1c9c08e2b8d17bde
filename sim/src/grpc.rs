//! The methods of gRPC that clients call for their requests, and what they make of the answers.

use bytes::Bytes;
use lockstep_core::member::apply::Response;
use lockstep_core::member::error::EtcdError;
use lockstep_proto::etcdserverpb::{self as pb, InternalRaftRequest, ResponseHeader};
use prost::Message;
use tonic::{Code, Status};

/// Unless a call names another one.
const PASSWORD: &str = "secret";

pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
pub(crate) const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
pub(crate) const LOCK: &str = "/v3lockpb.Lock/Lock";
pub(crate) const OBSERVE: &str = "/v3electionpb.Election/Observe";
pub(crate) const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";

/// The path and the message of the call that leads to this entry.
pub(crate) fn call(request: &InternalRaftRequest) -> (&'static str, Bytes) {
    macro_rules! methods {
        ($($field:ident $path:literal,)*) => {$(
            if let Some(message) = &request.$field {
                return ($path, message.encode_to_vec().into());
            }
        )*};
    }
    methods! {
        range "/etcdserverpb.KV/Range",
        put "/etcdserverpb.KV/Put",
        delete_range "/etcdserverpb.KV/DeleteRange",
        txn "/etcdserverpb.KV/Txn",
        compaction "/etcdserverpb.KV/Compact",
        lease_grant "/etcdserverpb.Lease/LeaseGrant",
        lease_revoke "/etcdserverpb.Lease/LeaseRevoke",
        alarm "/etcdserverpb.Maintenance/Alarm",
        tenant_change "/locksteppb.Tenancy/Change",
        auth_enable "/etcdserverpb.Auth/AuthEnable",
        auth_disable "/etcdserverpb.Auth/AuthDisable",
        auth_user_delete "/etcdserverpb.Auth/UserDelete",
        auth_user_grant_role "/etcdserverpb.Auth/UserGrantRole",
        auth_user_revoke_role "/etcdserverpb.Auth/UserRevokeRole",
        auth_role_add "/etcdserverpb.Auth/RoleAdd",
        auth_role_delete "/etcdserverpb.Auth/RoleDelete",
        auth_role_grant_permission "/etcdserverpb.Auth/RoleGrantPermission",
        auth_role_revoke_permission "/etcdserverpb.Auth/RoleRevokePermission",
    }
    let password = password_in(request).to_owned();
    let (path, message) = match request.clone() {
        InternalRaftRequest { authenticate: Some(login), .. } => {
            ("/etcdserverpb.Auth/Authenticate", pb::AuthenticateRequest { name: login.name, password }.encode_to_vec())
        }
        InternalRaftRequest { auth_user_add: Some(add), .. } => {
            let password = if add.options.is_some_and(|it| it.no_password) { String::new() } else { password };
            ("/etcdserverpb.Auth/UserAdd", pb::AuthUserAddRequest { password, ..add }.encode_to_vec())
        }
        InternalRaftRequest { auth_user_change_password: Some(change), .. } => (
            "/etcdserverpb.Auth/UserChangePassword",
            pb::AuthUserChangePasswordRequest { password, ..change }.encode_to_vec(),
        ),
        other => unreachable!("no client asks for {other:?}"),
    };
    (path, message.into())
}

/// The password of a login, or the new one of a user.
pub(crate) fn password_in(request: &InternalRaftRequest) -> &str {
    let changed = request.auth_user_change_password.as_ref().map(|change| &change.password);
    changed
        .or(request.authenticate.as_ref().map(|login| &login.password))
        .filter(|it| !it.is_empty())
        .map_or(PASSWORD, |it| it)
}

/// Whether `RangeStream` takes this request: it neither sorts nor filters.
pub(crate) fn can_stream(range: &pb::RangeRequest) -> bool {
    let bounds = [range.min_mod_revision, range.max_mod_revision, range.min_create_revision, range.max_create_revision];
    (range.sort_order, range.sort_target, bounds) == (0, 0, [0; 4])
}

/// The answer to [`call`] as the member's stages have made it, before its header was filled in. An error that is none
/// of etcd's stands for the nearest one. `Err` is a status that no request may get from a sound member.
pub(crate) fn result(
    request: &InternalRaftRequest,
    answer: Result<Bytes, Status>,
) -> Result<Result<Response, EtcdError>, Status> {
    let status = match answer {
        Ok(message) => return Ok(Ok(response(request, message))),
        Err(status) => status,
    };
    Ok(Err(match (EtcdError::from_message(status.message()), status.code()) {
        (Some(error), _) => error,
        (_, Code::FailedPrecondition) if request.tenant_change.is_some() => {
            return Ok(Ok(Response::TenantChanged(Err(status.message().to_owned()))));
        }
        // The quota of a tenant, and the limits on the work of a txn.
        (_, Code::ResourceExhausted) => EtcdError::NoSpace,
        (_, Code::InvalidArgument) if request.txn.is_some() || request.put.is_some() => EtcdError::TooManyOps,
        (_, Code::DataLoss) if status.message().starts_with(EtcdError::AnswerLost.message()) => EtcdError::AnswerLost,
        (_, Code::Unavailable) => EtcdError::Unhealthy,
        _ => return Err(status),
    }))
}

pub(crate) fn decode<M: Message + Default>(message: Bytes) -> M {
    M::decode(message).expect("an answer is a message of its method")
}

fn response(request: &InternalRaftRequest, message: Bytes) -> Response {
    macro_rules! with_revision {
        ($variant:ident, $message:ident) => {{
            let mut response: pb::$message = decode(message);
            let revision = response.header.expect("an answer has a header").revision;
            response.header = Some(ResponseHeader { revision, ..Default::default() });
            Response::$variant(response)
        }};
    }
    match request {
        InternalRaftRequest { range: Some(_), .. } => with_revision!(Range, RangeResponse),
        InternalRaftRequest { put: Some(_), .. } => with_revision!(Put, PutResponse),
        InternalRaftRequest { delete_range: Some(_), .. } => with_revision!(DeleteRange, DeleteRangeResponse),
        InternalRaftRequest { txn: Some(_), .. } => with_revision!(Txn, TxnResponse),
        InternalRaftRequest { compaction: Some(_), .. } => with_revision!(Compaction, CompactionResponse),
        InternalRaftRequest { lease_grant: Some(_), .. } => with_revision!(LeaseGrant, LeaseGrantResponse),
        InternalRaftRequest { lease_revoke: Some(_), .. } => with_revision!(LeaseRevoke, LeaseRevokeResponse),
        InternalRaftRequest { alarm: Some(_), .. } => {
            Response::Alarm(pb::AlarmResponse { header: None, ..decode(message) })
        }
        InternalRaftRequest { tenant_change: Some(_), .. } => Response::TenantChanged(Ok(())),
        InternalRaftRequest { authenticate: Some(_), .. } => {
            let token = decode::<pb::AuthenticateResponse>(message).token;
            let index = token.split_once('.').and_then(|(_, index)| index.parse().ok());
            Response::LoggedIn { index: index.expect("a token ends with its index"), revision: 0 }
        }
        _ => Response::Empty,
    }
}
