//! Tenants: named sets of prefixes and users, with limits.
//!
//! Their settings are replicated, in the bucket `meta`, where etcd ignores them. Each member checks the limits before
//! it proposes a request, so they never change what an entry does.
//!
//! ```text
//! settings   which changes are valid
//! quota      keys and bytes
//! history    former values and deletions
//! rates      requests per second, and watches
//! ```

pub mod history;
mod quota;
mod rates;
mod settings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use lockstep_proto::locksteppb::{self as pb, TenantChange, TenantStatus};
use prost::Message;

pub(crate) use self::quota::Exceeded;
pub use self::quota::Reserved;
pub use self::rates::{Access, Pace, Watch};
use crate::member::fair::Flow;
use crate::mvcc::prefixes::Prefixes;
use crate::mvcc::read::Error as StoreError;
use crate::mvcc::{Bucket, Meter, Meters, Size, Store};

/// The name of a tenant follows.
pub(super) const KEY: &str = "lockstepTenant/";

#[derive(Clone, Debug, Default)]
pub struct Tenants {
    by_name: BTreeMap<Arc<str>, Arc<Tenant>>,
    by_user: BTreeMap<Arc<str>, Arc<Tenant>>,
    by_prefix: Prefixes<Arc<Tenant>>,
}

/// What each request needs comes first, and fills one cache line.
#[derive(Debug)]
#[repr(C, align(64))]
pub struct Tenant {
    pub flow: Flow,
    quota: Size,
    /// By [`Access`].
    rates: [u64; 2],
    used: Arc<Meters>,
    local: Arc<Local>,
    pub settings: pb::Tenant,
}

/// What only this member knows. It outlives changes of the settings.
#[derive(Debug, Default)]
struct Local {
    /// What the writes under way may add.
    reserved: Meter,
    /// The size of the rows that they write.
    writing_bytes: AtomicU64,
    /// By [`Access`]: until when the requests so far have used up the rate.
    busy_ns: [AtomicU64; 2],
    watches: AtomicU64,
    refused: AtomicU64,
}

impl Tenants {
    pub(crate) fn load(store: &mut Store) -> Result<Tenants, StoreError> {
        let mut tenants = Tenants::default();
        for (key, value) in store.bucket_scan(Bucket::Meta)?.iter().filter(|(key, _)| key.starts_with(KEY.as_bytes())) {
            let damaged = |why| StoreError::Storage(format!("{}: {why}", key.escape_ascii()));
            let settings = pb::Tenant::decode(&value[..]).map_err(|error| damaged(error.to_string()))?;
            tenants.check(&settings).map_err(damaged)?;
            tenants.start(store, settings, Arc::default());
        }
        Ok(tenants)
    }

    /// Takes over what this member has counted before it received a snapshot.
    pub(crate) fn succeed(&mut self, former: &Tenants) {
        for (name, tenant) in std::mem::take(self).by_name {
            let local = former.by_name.get(&name).unwrap_or(&tenant).local.clone();
            self.insert(tenant.settings.clone(), tenant.used.clone(), local);
        }
    }

    pub(crate) fn change(&mut self, store: &mut Store, change: &TenantChange) -> Result<(), String> {
        let (name, settings) = self.after(change)?;
        let (key, former) = (format!("{KEY}{name}"), self.by_name.remove(name));
        for former in former.iter().map(|former| &former.settings) {
            former.users.iter().for_each(|user| drop(self.by_user.remove(&**user)));
            for prefix in &former.prefixes {
                self.by_prefix.remove(prefix);
                store.stop_meter(prefix);
            }
        }
        match settings {
            Some(settings) => {
                store.bucket_put(Bucket::Meta, key.as_bytes(), &settings.encode_to_vec());
                self.start(store, settings, former.map(|former| former.local.clone()).unwrap_or_default());
            }
            None => store.bucket_delete(Bucket::Meta, key.as_bytes()),
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// In the order of their names.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Tenant>> {
        self.by_name.values()
    }

    pub fn named(&self, name: &str) -> Result<&Arc<Tenant>, String> {
        self.by_name.get(name).ok_or_else(|| format!("there is no tenant {name:?}; `tenant list` shows all"))
    }

    pub(crate) fn of_user(&self, user: &str) -> Option<&Arc<Tenant>> {
        self.by_user.get(user)
    }

    pub fn of_key(&self, key: &[u8]) -> Option<&Arc<Tenant>> {
        self.by_prefix.of_key(key)
    }

    fn start(&mut self, store: &mut Store, settings: pb::Tenant, local: Arc<Local>) {
        let used = Arc::<Meters>::default();
        settings.prefixes.iter().for_each(|prefix| store.start_meter(prefix, used.clone()));
        self.insert(settings, used, local);
    }

    fn insert(&mut self, settings: pb::Tenant, used: Arc<Meters>, local: Arc<Local>) {
        let flow = Flow { weight: settings.weight.max(1), ..Flow::named(b't', &settings.name) };
        let quota = Size { keys: settings.max_keys, bytes: settings.max_bytes };
        let rates = [settings.read_rate, settings.write_rate];
        let tenant = Arc::new(Tenant { flow, quota, rates, used, local, settings });
        tenant.settings.prefixes.iter().for_each(|prefix| self.by_prefix.insert(prefix, tenant.clone()));
        self.by_user.extend(tenant.settings.users.iter().map(|user| (user.as_str().into(), tenant.clone())));
        self.by_name.insert(tenant.settings.name.as_str().into(), tenant);
    }
}

impl Tenant {
    /// The keys below its prefixes, without their history.
    pub fn used(&self) -> Size {
        self.used.live.get()
    }

    pub fn status(&self) -> TenantStatus {
        let (Size { keys, bytes }, watches, refused) = (self.used(), self.local.watches.load(Relaxed), self.refused());
        TenantStatus { tenant: Some(self.settings.clone()), keys, bytes, watches, refused }
    }

    pub fn refused(&self) -> u64 {
        self.local.refused.load(Relaxed)
    }

    fn count_refusal(&self) {
        self.local.refused.fetch_add(1, Relaxed);
    }
}
