//! Makes a salvaged store usable. Its tables may have holes, or parts of an older copy, so one table can refer to
//! something that another lacks.
//!
//! [`reconcile`] comes before the rest of the log is applied, because entries need leases and the user `root`, too. It
//! gives no client a right that it lacked.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
};
use lockstep_proto::leasepb::Lease;
use lockstep_proto::locksteppb::tenant_change::Action;
use lockstep_proto::locksteppb::{Tenant, TenantChange};
use prost::Message;

use crate::member::auth::{Auth, Change, ROOT};
use crate::member::lease::Table;
use crate::member::tenants::{self, Tenants};
use crate::mvcc::read::Error;
use crate::mvcc::{Bucket, Store, View, header};

/// The TTL of a lease whose own is lost. A holder that still runs has this long to reconnect.
pub const LEASE_TTL_S: i64 = 60;

/// What was decided in place of lost data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decisions {
    /// The leases that were granted again, with their keys.
    pub leases: BTreeMap<i64, Vec<Bytes>>,
    /// Roles that users have, and that were added again without permissions.
    pub roles: BTreeSet<String>,
    /// Tenants that were left out, because a newer one has their prefixes or users.
    pub tenants: Vec<String>,
    /// The user `root` was added again, with a password that nothing matches.
    pub is_root_lost: bool,
    /// The user `root` got its role again.
    pub is_root_granted: bool,
}

/// Takes a store that has just been opened, and must be opened again afterwards. `is_current` tells the keys of the
/// bucket `meta` that do not come from an older copy.
pub fn reconcile(store: &mut Store, is_current: impl Fn(&[u8]) -> bool) -> Result<Decisions, Error> {
    let mut decisions = Decisions::default();
    decisions.grant_leases(store)?;
    decisions.complete_users(store)?;
    decisions.separate_tenants(store, is_current)?;
    Ok(decisions)
}

/// Switches authentication off, and removes the user `root`, so that `--root-password-file` can add it.
pub(super) fn forget_root(store: &mut Store) -> Result<(), Error> {
    let mut auth = Auth::load(store)?;
    change(&mut auth, store, Change::Disable)?;
    change(&mut auth, store, Change::DeleteUser(&AuthUserDeleteRequest { name: ROOT.to_owned() }))
}

impl Decisions {
    /// Follows what the rest of the log has changed.
    pub fn settle(&mut self, view: &View, auth: &Auth) -> Result<(), Error> {
        let granted = std::mem::take(&mut self.leases);
        if !granted.is_empty() {
            view.with_heads(&view.locate(b"\0", b"\0", 0, usize::MAX)?.0, |_, row, _| {
                if let Some(head) = header(row).filter(|head| granted.contains_key(&head.lease)) {
                    self.leases.entry(head.lease).or_default().push(Bytes::copy_from_slice(head.key));
                }
                Ok(true)
            })?;
        }
        self.roles.retain(|role| auth.role(role).is_some());
        self.is_root_lost &= auth.user(ROOT).is_some_and(|root| root.password.is_empty());
        Ok(())
    }

    fn grant_leases(&mut self, store: &mut Store) -> Result<(), Error> {
        for (key, id) in store.take_attachments() {
            if store.bucket_get(Bucket::Lease, &Table::record_key(id))?.is_none() {
                self.leases.entry(id).or_default().push(key);
            }
        }
        for &id in self.leases.keys() {
            let lease = Lease { id, ttl: LEASE_TTL_S, remaining_ttl: 0 };
            store.bucket_put(Bucket::Lease, &Table::record_key(id), &lease.encode_to_vec());
        }
        Ok(())
    }

    fn complete_users(&mut self, store: &mut Store) -> Result<(), Error> {
        let (mut auth, root) = (Auth::load(store)?, || ROOT.to_owned());
        // A higher auth revision would refuse the entries of the log.
        let settings = store.bucket_scan(Bucket::Auth)?;
        // The role `root` works without a row.
        let granted = auth.users().filter_map(|name| auth.user(name)).flat_map(|user| &user.roles);
        self.roles = granted.filter(|role| *role != ROOT && auth.role(role).is_none()).cloned().collect();
        for name in self.roles.iter().cloned() {
            change(&mut auth, store, Change::AddRole(&AuthRoleAddRequest { name }))?;
        }
        if auth.is_enabled() {
            self.is_root_lost = auth.user(ROOT).is_none();
            self.is_root_granted = auth.user(ROOT).is_some_and(|user| !user.roles.contains(&root()));
            if self.is_root_lost {
                change(&mut auth, store, Change::AddUser(&AuthUserAddRequest { name: root(), ..Default::default() }))?;
            }
            change(&mut auth, store, Change::GrantRole(&AuthUserGrantRoleRequest { user: root(), role: root() }))?;
        }
        settings.iter().for_each(|(key, value)| store.bucket_put(Bucket::Auth, key, value));
        Ok(())
    }

    fn separate_tenants(&mut self, store: &mut Store, is_current: impl Fn(&[u8]) -> bool) -> Result<(), Error> {
        let (mut rows, mut kept) = (store.bucket_scan(Bucket::Meta)?, Tenants::default());
        rows.sort_by_key(|(key, _)| !is_current(key));
        for (key, value) in rows {
            let Some(name) = key.strip_prefix(tenants::KEY.as_bytes()) else { continue };
            let tenant = Tenant::decode(&value[..]).ok();
            if kept.change(store, &TenantChange { action: Action::Add.into(), tenant, ..Default::default() }).is_err() {
                store.bucket_delete(Bucket::Meta, &key);
                self.tenants.push(String::from_utf8_lossy(name).into_owned());
            }
        }
        Ok(())
    }
}

fn change(auth: &mut Auth, store: &mut Store, change: Change<'_>) -> Result<(), Error> {
    auth.change(store, change).map_err(|error| Error::Storage(format!("completing the salvaged users: {error}")))
}
