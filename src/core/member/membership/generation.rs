//! Tracks which log entries the members of a cluster can apply, so that a new release can introduce entries that
//! the previous release does not know.
//!
//! Members are upgraded one by one, and until the last member is upgraded, any of them may return to the previous
//! release. A member that does not know a kind of entry stops when it reaches such an entry, or ignores the entry.
//! So at each start, a member announces the newest [`Generation`] that it knows, together with its name. Entries of
//! a generation are proposed only when it [is known to all](Generation::is_known_to_all).
//!
//! Announcements are log entries, and the store keeps them with the members. An etcd publishes only its name
//! at each start, which clears its own previous announcement.
//! If an etcd has run on a member's store for a while, this store may lack the announcements of the other
//! members, too. So a member that lacks announcements at its start [asks](Membership::lacks_announcements) for them,
//! and then every member announces again.

use lockstep_proto::etcdserverpb::{Announcement, Attributes, ClusterMemberAttrSetRequest, InternalRaftRequest};

use super::version::Version;
use super::{Member, Membership};
use crate::mvcc::Store;

/// Extensions of the log's entries, in the order in which releases have introduced them. A release that knows one also
/// knows all before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Generation {
    /// Any announcement: the member is no etcd. Stores and logs also have the numbers up to 5.
    Lockstep = 1,
    /// Changes of tenants. No running member announces less.
    Tenants = 6,
    /// No entry, but the meaning of what an etcd proposes: `NOSPACE` refuses nested puts, alarms of unknown kinds are
    /// stored, and password hashes are decoded strictly. A member does not announce this variant beside an etcd that
    /// applies such puts. Also, a permission of an unknown type no longer allows reading.
    EtcdRules = 7,
    /// No entry, but a rule of [locks](crate::member::queue): a call writes its key again before it wins with it.
    ClaimedKeys = 8,
    /// The [skip](crate::member::skip) of a new history. A release that does not know this variant stops before it.
    Skips = 9,
}

/// How an entry is applied that releases disagree about.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rules {
    /// As before [`Generation::EtcdRules`].
    Former,
    /// As by the newest etcd.
    #[default]
    Etcd,
}

impl Generation {
    pub const NEWEST: Generation = Generation::Skips;
    /// The newest that the previous release knows. No older release is accepted as a peer.
    pub const PREVIOUS: Generation = Generation::Skips;

    /// Whether every member, learners included, has announced this generation. Check this before each proposal that
    /// needs the generation. The answer is no while a newly added member has not started yet.
    pub fn is_known_to_all(self, membership: &Membership) -> bool {
        !membership.members.is_empty() && self.unknown_to(membership).next().is_none()
    }

    /// Whether the member `id` has announced this generation.
    pub fn is_known_to(self, membership: &Membership, id: u64) -> bool {
        membership.generation(id) >= self as u64
    }

    /// The members that have not announced this generation.
    pub fn unknown_to(self, membership: &Membership) -> impl Iterator<Item = &Member> {
        membership.members.values().filter(move |member| !self.is_known_to(membership, member.id))
    }

    /// The members that have run, and have not announced this generation. Only they stand in the way of an entry that
    /// later members are not sent.
    pub fn unknown_to_running(self, membership: &Membership) -> impl Iterator<Item = &Member> {
        self.unknown_to(membership).filter(|member| membership.has_run(member.id))
    }
}

/// The request with which a member publishes its attributes at each start, and announces [`Generation::NEWEST`]. With
/// `asks`, the other members announce again.
pub fn publication(member_id: u64, attributes: Attributes, asks: bool) -> InternalRaftRequest {
    InternalRaftRequest {
        cluster_member_attr_set: Some(ClusterMemberAttrSetRequest { member_id, member_attributes: Some(attributes) }),
        announcement: Some(announcement(Generation::NEWEST, asks)),
        ..Default::default()
    }
}

pub fn announcement(generation: Generation, asks: bool) -> Announcement {
    Announcement { generation: generation as u64, asks }
}

impl Membership {
    /// Whether an etcd has proposed the request with this id. An etcd's request ids begin with the last 16 bits of its
    /// member id, and it publishes its client URLs before it proposes a client's request, but announces nothing. The
    /// request ids of Lockstep are hashes.
    pub(crate) fn is_from_etcd(&self, request_id: u64) -> bool {
        let begins = |member: &Member| member.id as u16 == (request_id >> 48) as u16;
        self.members.values().any(|m| begins(m) && !m.client_urls.is_empty() && !self.has_announced(m.id))
    }

    /// The rules for the request with this id. From the first announcement on they follow from the log, so an entry
    /// that an earlier release has applied keeps its meaning when it is replayed.
    pub(crate) fn rules(&self, request_id: u64) -> Rules {
        // An import replays the logs of etcds that are too old to be members.
        let is_old = |version| version > Version::LOWEST && version < Version::OLDEST_PEER;
        let follows_etcd = self.is_from_etcd(request_id) && !self.cluster_version().is_some_and(is_old);
        if follows_etcd { self.rules_of_etcds() } else { Rules::Former }
    }

    fn rules_of_etcds(&self) -> Rules {
        if self.generations.is_empty() { self.assumed_rules } else { self.common_rules() }
    }

    /// Keeps the rules from before a snapshot, until a member announces itself again.
    pub(crate) fn succeed(&mut self, former: &Membership) {
        self.assumed_rules = former.rules_of_etcds();
    }

    /// The newest rules that all Lockstep members have announced.
    pub(crate) fn common_rules(&self) -> Rules {
        let all_agree = self.generations.values().all(|known| *known >= Generation::EtcdRules as u64);
        if all_agree { Rules::Etcd } else { Rules::Former }
    }

    /// Whether this member has published its attributes. An initial member has its name before that.
    pub(crate) fn has_run(&self, id: u64) -> bool {
        self.has_announced(id) || self.member(id).is_some_and(|member| !member.client_urls.is_empty())
    }

    /// Whether a member has run without an announcement, as an etcd does.
    pub fn has_etcd(&self) -> bool {
        self.members.keys().any(|id| self.is_etcd(*id))
    }

    /// Whether this member has run without an announcement.
    pub fn is_etcd(&self, id: u64) -> bool {
        self.has_run(id) && !self.has_announced(id)
    }

    /// Whether a member may be an etcd. That is not known of a member that has not started yet.
    pub fn may_have_etcd(&self) -> bool {
        self.members.keys().any(|id| !self.has_announced(*id))
    }

    /// Whether the membership contains an announcement by this member.
    pub fn has_announced(&self, id: u64) -> bool {
        self.generation(id) > 0
    }

    /// Whether the member `own` must ask the other members to announce again. This is the case if another member
    /// has been started before, but its announcement is not known here. It is also the case if no members are known
    /// here: `own` is then joining the cluster, and the leader may send it a store that lacks announcements.
    pub fn lacks_announcements(&self, own: u64) -> bool {
        let mut ran = self.members.values().filter(|m| m.id != own && !m.client_urls.is_empty());
        self.members.is_empty() || ran.any(|m| !self.has_announced(m.id))
    }

    /// How often members other than `own` have asked for all announcements. The count starts at 0 when this member
    /// starts, or installs a snapshot.
    pub fn asked(&self, own: u64) -> u64 {
        self.asked.iter().filter(|(id, _)| **id != own).map(|(_, times)| times).sum()
    }

    /// Records the announcement of a member.
    pub fn announce(&mut self, store: &mut Store, id: u64, announcement: &Announcement) {
        if announcement.asks {
            *self.asked.entry(id).or_default() += 1;
        }
        if let Some(member) = self.members.get(&id).cloned() {
            self.generations.insert(id, announcement.generation);
            self.save(store, member);
        }
    }

    pub(super) fn generation(&self, id: u64) -> u64 {
        self.generations.get(&id).copied().unwrap_or_default()
    }
}
