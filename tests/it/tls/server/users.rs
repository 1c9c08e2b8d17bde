//! Users whom a client's certificate names.

use std::sync::Arc;

use lockstep::proto::authpb::{Permission, UserAddOptions, permission};
use lockstep::proto::etcdserverpb::auth_client::AuthClient;
use lockstep::proto::etcdserverpb::kv_client::KvClient;
use lockstep::proto::etcdserverpb::lease_client::LeaseClient;
use lockstep::proto::etcdserverpb::watch_client::WatchClient;
use lockstep::proto::etcdserverpb::watch_request::RequestUnion;
use lockstep::proto::etcdserverpb::*;
use lockstep::proto::v3lockpb::lock_client::LockClient;
use lockstep::proto::v3lockpb::{LockRequest, UnlockRequest};
use tokio_stream::StreamExt;

use super::*;
use crate::auth::users::changes::while_users_change;
use crate::util::load;

/// As with etcd, for which the user matters only when the watch begins.
#[test]
fn a_watch_of_a_permitted_user_continues_when_authentication_is_enabled() {
    let pki = Pki::new();
    let flags = "$CERT --trusted-ca-file=DIR/ca.pem --client-cert-auth $PEER_CERT";
    for program in programs() {
        let server = Server::start(&program, &pki, flags);
        let tls = Arc::new(Client::new(pki.client("bob")).expect("the client's files are good"));
        let client = load::client(vec![format!("https://{}", server.address("client"))], Some(tls));
        runtime().block_on(async {
            let create = WatchCreateRequest { key: b"a".into(), ..Default::default() };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let requests = tokio_stream::once(create).chain(tokio_stream::pending());
            let mut watch = WatchClient::new(client.connection().await.service);
            let mut watch = watch.watch(requests).await.expect("a stream").into_inner();
            assert!(watch.message().await.expect("a response").expect("a response").created);

            let mut auth = AuthClient::new(client.connection().await.service);
            let (user, role) = (|name: &str| name.to_owned(), "r".to_owned());
            for name in ["root", "bob"] {
                let options = Some(UserAddOptions { no_password: true });
                let add = AuthUserAddRequest { name: user(name), options, ..Default::default() };
                auth.user_add(add).await.expect("a user");
            }
            auth.role_add(AuthRoleAddRequest { name: role.clone() }).await.expect("a role");
            let perm =
                Permission { perm_type: permission::Type::Readwrite.into(), key: b"a".into(), ..Default::default() };
            let allow = AuthRoleGrantPermissionRequest { name: role.clone(), perm: Some(perm) };
            auth.role_grant_permission(allow).await.expect("a permission");
            for (name, role) in [("root", "root"), ("bob", "r")] {
                let grant = AuthUserGrantRoleRequest { user: user(name), role: role.to_owned() };
                auth.user_grant_role(grant).await.expect("a role");
            }
            auth.auth_enable(AuthEnableRequest {}).await.expect("authentication");

            let put = PutRequest { key: "a".into(), value: "1".into(), ..Default::default() };
            KvClient::new(client.connection().await.service).put(put).await.expect("bob may write this key");
            let events = watch.message().await.expect("the watch continues").expect("a response").events;
            assert_eq!(events.len(), 1, "{}", program.display());
        });
    }
}

/// Better than etcd, which answers `revision of auth store is old`, although such a client has no login to repeat.
#[test]
fn requests_succeed_while_other_users_change() {
    let pki = Pki::new();
    pki.0.issue("root", &["localhost"]);
    let flags = "$CERT --trusted-ca-file=DIR/ca.pem --client-cert-auth $PEER_CERT";
    let server = Server::start(&lockstepd(), &pki, flags);
    let threads = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let threads = threads.expect("a runtime");
    let url = format!("https://{}", server.address("client"));
    let clients = ["root", "bob"].map(|name| {
        let tls = Arc::new(Client::new(pki.client(name)).expect("the client's files are good"));
        threads.block_on(async { load::client(vec![url.clone()], Some(tls)) })
    });
    let [root, bob] = clients.each_ref().map(|client| threads.block_on(client.connection()).service);
    let (mut auth, mut kv) = (AuthClient::new(root.clone()), KvClient::new(bob.clone()));
    let (mut leases, mut locks) = (LeaseClient::new(bob.clone()), LockClient::new(bob));
    let (renew, renewals) = tokio::sync::mpsc::unbounded_channel();
    let mut renewed = threads.block_on(async {
        // This stream is older than the users.
        let renewed = leases.lease_keep_alive(tokio_stream::wrappers::UnboundedReceiverStream::new(renewals)).await;
        auth.role_add(AuthRoleAddRequest { name: "r".into() }).await.expect("a role");
        let perm = Permission { perm_type: permission::Type::Readwrite.into(), key: "a".into(), range_end: "b".into() };
        let allow = AuthRoleGrantPermissionRequest { name: "r".into(), perm: Some(perm) };
        auth.role_grant_permission(allow).await.expect("a permission");
        for (name, role) in [("root", "root"), ("bob", "r")] {
            let options = Some(UserAddOptions { no_password: true });
            auth.user_add(AuthUserAddRequest { name: name.into(), options, ..Default::default() })
                .await
                .expect("a user");
            auth.user_grant_role(AuthUserGrantRoleRequest { user: name.into(), role: role.into() })
                .await
                .expect("a role");
        }
        auth.auth_enable(AuthEnableRequest {}).await.expect("authentication");
        renewed.expect("a stream").into_inner()
    });
    let put = |key: &'static str, lease| PutRequest { key: key.into(), lease, ..Default::default() };
    let change = |n: usize| {
        let request = AuthRoleAddRequest { name: format!("role{n}") };
        threads.block_on(AuthClient::new(root.clone()).role_add(request)).expect("a role");
    };
    let work = async {
        for id in 1..=40 {
            let range = RangeRequest { key: "a".into(), ..Default::default() };
            leases.lease_grant(LeaseGrantRequest { id, ttl: 100 }).await.expect("a lease");
            kv.put(put("a", id)).await.expect("a put");
            kv.range(range.clone()).await.expect("a range");
            kv.range_stream(range.clone()).await.expect("a stream of a range");
            for request in [request_op::Request::RequestRange(range), request_op::Request::RequestPut(put("a", id))] {
                let success = vec![RequestOp { request: Some(request) }];
                kv.txn(TxnRequest { success, ..Default::default() }).await.expect("a txn");
            }
            renew.send(LeaseKeepAliveRequest { id }).expect("the stream is open");
            assert_eq!(renewed.message().await.expect("a keep-alive").expect("a response").ttl, 100);
            leases.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await.expect("the keys");
            leases.lease_leases(LeaseLeasesRequest {}).await.expect("the leases");
            let key = locks.lock(LockRequest { name: "a".into(), lease: id }).await.expect("a lock").into_inner().key;
            locks.unlock(UnlockRequest { key }).await.expect("an unlock");
            leases.lease_revoke(LeaseRevokeRequest { id }).await.expect("a revocation");
            kv.delete_range(DeleteRangeRequest { key: "a".into(), ..Default::default() }).await.expect("a deletion");
        }
    };
    while_users_change(change, || threads.block_on(work));
    // The rights are those of the present.
    threads.block_on(async {
        assert_eq!(kv.put(put("b", 0)).await.expect_err("not his key").message(), "etcdserver: permission denied");
        auth.user_delete(AuthUserDeleteRequest { name: "bob".into() }).await.expect("a deletion");
        assert_eq!(kv.put(put("a", 0)).await.expect_err("no such user").message(), "etcdserver: permission denied");
    });
}
