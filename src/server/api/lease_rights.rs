//! The right of a stream's user to keep leases alive, which takes the right to write all of their keys.
//!
//! A stream remembers the leases that it may renew, until users change or a key is attached to the lease. So most
//! keep-alives need not ask the apply thread for the keys.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use lockstep_core::member::auth::Auth;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::jobs::defrag::TURN_LEASE;
use lockstep_core::member::tenants::Access;
use lockstep_proto::etcdserverpb::LeaseKeepAliveRequest;
use lockstep_proto::method::Method;
use prost::Message;

use crate::auth::caller::Caller;
use crate::connection::limits::Account;
use crate::node::Node;
use crate::telemetry::Who;

/// The maximum number of leases that a stream remembers. They take 3 KiB.
const MAX_PERMITTED: usize = 64;

pub(super) struct Rights {
    caller: Caller,
    /// The caller has passed a check with its first identity.
    has_passed: bool,
    /// The account of the client's connection, if there is one.
    account: Option<Account>,
    /// Leases that the user may renew, each with the [`Node::lease_changes`] before the check.
    permitted: BTreeMap<i64, u64>,
}

impl Rights {
    pub(super) fn new(caller: Caller, account: Option<Account>) -> Rights {
        Rights { caller, has_passed: false, account, permitted: BTreeMap::new() }
    }

    pub(super) fn who(&self) -> Who<'_> {
        self.caller.who(self.account.as_ref())
    }

    /// Fails unless the user may renew all of these leases.
    pub(super) async fn permit(&mut self, node: &Node, leases: &[i64]) -> Result<(), EtcdError> {
        let known = leases.iter().map(|lease| (*lease, node.lease_changes(*lease)));
        let unknown: Vec<_> = known.filter(|(lease, changes)| self.permitted.get(lease) != Some(changes)).collect();
        if unknown.is_empty() {
            return Ok(());
        }
        Box::pin(self.check(node, &unknown)).await?;
        self.has_passed = true;
        if self.permitted.len() + unknown.len() > MAX_PERMITTED {
            self.permitted.clear();
        }
        self.permitted.extend(unknown.into_iter().take(MAX_PERMITTED));
        Ok(())
    }

    async fn check(&self, node: &Node, leases: &[(i64, u64)]) -> Result<(), EtcdError> {
        // As for a watch, the stream continues after a change of users that leaves its user the login and the right.
        let lasts = self.has_passed && !node.auth().has_ended_login(self.caller.identity());
        let caller = &if lasts { node.renewed(&self.caller) } else { self.caller.clone() };
        let account = self.account.as_ref();
        let checks = leases.iter().map(|&(id, _)| async move {
            let request = LeaseKeepAliveRequest { id };
            if id == TURN_LEASE {
                return node
                    .require_root(caller)
                    .map_err(|error| node.users.denials.deny_message(caller, account, &request, error));
            }
            permit_lease(node, caller, account, &request, id, Access::Write).await
        });
        try_join_all(checks).await.map(drop)
    }
}

/// Checks the right to each key of a lease. A lease without keys is open to every user. `request` is what the caller
/// wants, for the log.
pub(super) async fn permit_lease<T: Method + Message>(
    node: &Node,
    caller: &Caller,
    account: Option<&Account>,
    request: &T,
    lease: i64,
    access: Access,
) -> Result<(), EtcdError> {
    let deny = |error| node.users.denials.deny_message(caller, account, request, error);
    node.require_user(caller).map_err(deny)?;
    if node.require_root(caller).is_ok() {
        return Ok(());
    }
    let keys = node.deciding_keys(lease, caller.identity().user, access == Access::Write).await?;
    let rule = if access == Access::Write { Auth::may_write } else { Auth::may_read };
    node.permit(caller, |auth, by| keys.iter().try_for_each(|key| rule(auth, by, key, b""))).map_err(deny)
}
