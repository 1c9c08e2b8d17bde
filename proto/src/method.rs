//! The gRPC methods of request types.

use crate::etcdserverpb::*;
use crate::locksteppb::*;

/// A request type and its gRPC method.
pub trait Method {
    const PATH: &'static str;
}

macro_rules! methods {
    ($package:literal: $($request:ident $path:literal)*) => {
        $(impl Method for $request { const PATH: &'static str = concat!("/", $package, ".", $path); })*
    };
}

methods! {
    "locksteppb":
    TenantChange "Tenancy/Change"
    TenantListRequest "Tenancy/List"
    SizesRequest "Tenancy/Sizes"
}

methods! {
    "etcdserverpb":
    RangeRequest "KV/Range"
    PutRequest "KV/Put"
    DeleteRangeRequest "KV/DeleteRange"
    TxnRequest "KV/Txn"
    CompactionRequest "KV/Compact"
    LeaseGrantRequest "Lease/LeaseGrant"
    LeaseRevokeRequest "Lease/LeaseRevoke"
    LeaseTimeToLiveRequest "Lease/LeaseTimeToLive"
    LeaseLeasesRequest "Lease/LeaseLeases"
    LeaseKeepAliveRequest "Lease/LeaseKeepAlive"
    WatchRequest "Watch/Watch"
    MemberAddRequest "Cluster/MemberAdd"
    MemberRemoveRequest "Cluster/MemberRemove"
    MemberUpdateRequest "Cluster/MemberUpdate"
    MemberListRequest "Cluster/MemberList"
    MemberPromoteRequest "Cluster/MemberPromote"
    AlarmRequest "Maintenance/Alarm"
    StatusRequest "Maintenance/Status"
    DefragmentRequest "Maintenance/Defragment"
    HashRequest "Maintenance/Hash"
    HashKvRequest "Maintenance/HashKV"
    SnapshotRequest "Maintenance/Snapshot"
    MoveLeaderRequest "Maintenance/MoveLeader"
    DowngradeRequest "Maintenance/Downgrade"
    AuthenticateRequest "Auth/Authenticate"
    AuthEnableRequest "Auth/AuthEnable"
    AuthDisableRequest "Auth/AuthDisable"
    AuthStatusRequest "Auth/AuthStatus"
    AuthUserAddRequest "Auth/UserAdd"
    AuthUserGetRequest "Auth/UserGet"
    AuthUserListRequest "Auth/UserList"
    AuthUserDeleteRequest "Auth/UserDelete"
    AuthUserChangePasswordRequest "Auth/UserChangePassword"
    AuthUserGrantRoleRequest "Auth/UserGrantRole"
    AuthUserRevokeRoleRequest "Auth/UserRevokeRole"
    AuthRoleAddRequest "Auth/RoleAdd"
    AuthRoleGetRequest "Auth/RoleGet"
    AuthRoleListRequest "Auth/RoleList"
    AuthRoleDeleteRequest "Auth/RoleDelete"
    AuthRoleGrantPermissionRequest "Auth/RoleGrantPermission"
    AuthRoleRevokePermissionRequest "Auth/RoleRevokePermission"
}
