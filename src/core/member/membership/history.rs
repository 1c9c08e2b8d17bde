//! The identity of a history. Cluster IDs derive from flags, so a restored cluster usually has that of the former one.
//!
//! Members of one history must never arrive at different identities, whichever releases have applied their logs. So
//! each part follows from replicated state, and a member that has missed the moment learns it from a publication.
//!
//! | part | is set | to |
//! | --- | --- | --- |
//! | origin | when a restored store boots for the first time | a hash of its content, whichever tool has restored it |
//! | seal | by the first publication in the cluster | its request ID, which is random |
//! | recovery | by the entries of `--force-new-cluster` | a higher number: a count of recoveries, and random bits |
//!
//! If an etcd or an earlier release has published first, the cluster takes [`History::INHERITED`] once all its members
//! have published that they have no identity.
//!
//! No kind of entry is added. A publication names the history in the place of its user, and a forced removal in its
//! context. All other releases ignore both.

use std::fmt;
use std::str::FromStr;

use lockstep_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};

use super::{Membership, ids};
use crate::member::skip;
use crate::mvcc::read::{Error, Read};
use crate::mvcc::{Bucket, Buckets, Store, View};

/// In the bucket `cluster`, where etcd and earlier releases ignore it.
pub const KEY: &[u8] = b"lockstepHistory";
const ENTRY_PREFIX: &str = "history:";
/// The origin of a history that began without data.
const EMPTY: u64 = 1;
/// The low bits of `recovery`, which tell apart two recoveries of one history. The high bits count the recoveries.
const RANDOM_BITS: u32 = 32;

/// Origin and seal are 0 while they are not known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct History {
    pub origin: u64,
    pub seal: u64,
    pub recovery: u64,
}

impl History {
    /// That of a cluster which is older than identities. It differs from each history that begins later.
    pub const INHERITED: History = History { origin: 2, seal: 2, recovery: 0 };

    pub fn load(store: &impl Buckets) -> Result<History, Error> {
        let row = store.entry(Bucket::Cluster, KEY)?;
        Ok(row.and_then(|row| std::str::from_utf8(&row).ok()?.parse().ok()).unwrap_or_default())
    }

    pub fn is_named(self) -> bool {
        self.seal != 0
    }

    pub fn is_unknown(self) -> bool {
        self == History::default()
    }

    /// Whether this is restored data on which no cluster has served yet.
    pub fn is_pending(self) -> bool {
        self.origin != 0 && !self.is_named()
    }

    pub fn is_inherited(self) -> bool {
        self.seal == History::INHERITED.seal
    }

    pub(crate) fn began_empty(self) -> bool {
        self.origin == EMPTY && self.recovery == 0
    }

    /// Whether the known parts prove that these are two histories.
    pub fn differs(self, other: History) -> bool {
        self.is_unrelated(other) || self.is_named() && other.is_named() && self.recovery != other.recovery
    }

    /// Whether the two do not even have a common past.
    pub fn is_unrelated(self, other: History) -> bool {
        let differ = |own: u64, theirs: u64| own != theirs && own != 0 && theirs != 0;
        differ(self.origin, other.origin) && !mutation!(OriginIgnored)
            || differ(self.seal, other.seal) && !mutation!(SealIgnored)
    }

    /// Whether a member of `former` was forced into this history. Of two recoveries of one history, neither succeeds.
    pub fn succeeds(self, former: History) -> bool {
        !self.is_unrelated(former) && self.recovery >> RANDOM_BITS > former.recovery >> RANDOM_BITS
    }

    /// The ID under which `cluster recover` lists a cluster of this history among the removed members. The plain
    /// cluster ID would also fit a later restore with the same flags.
    pub fn mark(self, cluster_id: u64) -> u64 {
        match self {
            _ if self.is_inherited() => cluster_id,
            History { origin, seal: 0, .. } => cluster_id ^ origin,
            History { seal, .. } => cluster_id ^ seal,
        }
    }

    /// Of two records of one member's history, the one that knows more.
    pub fn or_later(self, other: History) -> History {
        let rank = |it: History| (it.is_named(), it.is_inherited(), it.recovery, it.origin != 0);
        if rank(other) > rank(self) { other } else { self }
    }

    pub fn beginning(self) -> &'static str {
        match self.origin {
            _ if self.recovery > 0 => "recovered",
            _ if self == History::INHERITED => "inherited",
            0 => "unknown",
            EMPTY => "empty",
            _ => "restored",
        }
    }

    /// For messages.
    pub fn shown(self) -> String {
        format!("{self} (beginning: {})", self.beginning())
    }

    pub(crate) fn for_entry(self) -> String {
        format!("{ENTRY_PREFIX}{self}")
    }

    fn in_entry(text: &str) -> Option<History> {
        text.strip_prefix(ENTRY_PREFIX)?.parse().ok()
    }
}

impl fmt::Display for History {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:x}-{:x}-{:x}", self.origin, self.seal, self.recovery)
    }
}

impl FromStr for History {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<History, Self::Err> {
        let mut parts = text.splitn(3, '-').map(|part| u64::from_str_radix(part, 16).ok());
        let mut next = || parts.next().flatten().ok_or("a history is three hexadecimal numbers");
        Ok(History { origin: next()?, seal: next()?, recovery: next()? })
    }
}

impl Membership {
    pub fn history(&self) -> History {
        self.history_with(History::default())
    }

    /// `noted` is the note beside the log, which may be ahead of the store.
    pub(super) fn history_with(&self, noted: History) -> History {
        // An etcd or an earlier release has published first. The cluster may inherit, whatever its origin is.
        Some(self.history.or_later(noted)).filter(|it| !it.is_pending() || !self.has_served()).unwrap_or_default()
    }

    /// Adds this member's history to its publication.
    pub fn sign(&self, publication: &mut InternalRaftRequest) {
        publication.header.get_or_insert_default().username = self.history.for_entry();
    }

    /// Whether a member must ask the others to publish again, in order to learn the history.
    pub fn lacks_history(&self) -> bool {
        !self.history.is_named() && self.has_served()
    }

    fn has_served(&self) -> bool {
        self.members.keys().any(|id| self.has_run(*id))
    }

    /// Applies the header of a publication by the member `id`, before its attributes.
    pub(crate) fn learn_history(&mut self, store: &mut Store, id: u64, header: Option<&RequestHeader>) {
        let signed = header.and_then(|it| Some((it.id, History::in_entry(&it.username)?)));
        self.unnamed.remove(&id);
        let Some((request_id, published)) = signed.filter(|_| self.members.contains_key(&id)) else { return };
        if published.is_named() {
            self.set_history(store, published);
        } else if !self.history.is_named() && !self.has_served() {
            let origin = if self.history.origin == 0 && store.revision() <= 1 { EMPTY } else { self.history.origin };
            self.set_history(store, History { origin, seal: request_id | 1, recovery: 0 });
        } else if !self.history.is_named() {
            self.unnamed.insert(id);
            self.inherit_if_unnamed(store);
        }
    }

    /// Applies the context of a forced removal, even if an earlier entry has removed that member: the note beside the
    /// log has this history already.
    pub(super) fn follow_force(&mut self, store: &mut Store, context: &[u8]) {
        if let Some(forced) = std::str::from_utf8(context).ok().and_then(History::in_entry) {
            self.set_history(store, forced);
            skip::plan(store);
        }
    }

    /// The history that `--force-new-cluster` begins. `noted` may be ahead of the store.
    pub(crate) fn forced_history(&self, noted: History, random: u64) -> History {
        let former = match self.history.or_later(noted) {
            named if named.is_named() => named,
            _ if self.has_served() => History::INHERITED,
            pending => History { seal: random | 1, ..pending },
        };
        let recovery = (former.recovery | ((1 << RANDOM_BITS) - 1)).saturating_add(1 + random % (1 << RANDOM_BITS));
        if mutation!(RecoveryKeepsHistory) { former } else { History { recovery, ..former } }
    }

    /// After a snapshot. That of an etcd or an earlier release has no history, or a stale one.
    pub(crate) fn keep_history(&mut self, store: &mut Store, former: &Membership) {
        if !self.history.is_named() {
            self.unnamed.clone_from(&former.unnamed);
        }
        if former.history.or_later(self.history) != self.history {
            self.history = History::default();
            self.set_history(store, former.history);
        }
    }

    pub(super) fn inherit_if_unnamed(&mut self, store: &mut Store) {
        if self.members.keys().all(|id| self.unnamed.contains(id)) {
            self.set_history(store, History::INHERITED);
        }
    }

    fn set_history(&mut self, store: &mut Store, history: History) {
        if self.history.or_later(history) != self.history {
            self.history = history;
            self.unnamed.clear();
            save(store, history);
        }
    }
}

/// The origin of a history that begins with this content; 0 if there is none.
pub fn origin_of(view: &View) -> Result<u64, Error> {
    let (mut hash, mut is_empty) = (Sha1::new(), view.rev() <= 1);
    hash.update(view.rev().to_be_bytes());
    hash.update(view.hash_by_stubs(0)?.hash.to_be_bytes());
    for bucket in [Bucket::AuthRoles, Bucket::AuthUsers, Bucket::Lease, Bucket::V2] {
        for (key, value) in view.bucket_scan(bucket)? {
            is_empty = false;
            hash.update(key);
            // Not all tools keep a lease's remaining time.
            hash.update(if bucket == Bucket::Lease { &[][..] } else { &value });
        }
    }
    Ok(if is_empty { 0 } else { ids::first_eight(hash).max(History::INHERITED.origin + 1) })
}

/// The history of a store that is about to boot. A restored store gets its origin.
pub(crate) fn at_boot(store: &mut Store) -> Result<History, Error> {
    let (view, membership) = (store.view(), Membership::load(store)?);
    if view.term() != 1 || !membership.history.is_unknown() || membership.has_served() {
        return Ok(membership.history());
    }
    // A member with unreadable rows starts, to fetch them. It learns the origin from a publication.
    let restored = History { origin: origin_of(&view).unwrap_or(0), ..History::default() };
    if restored.is_pending() {
        save(store, restored);
    }
    Ok(restored)
}

fn save(store: &mut Store, history: History) {
    store.bucket_put(Bucket::Cluster, KEY, history.to_string().as_bytes());
}
