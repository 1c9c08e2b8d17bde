//! The members of the cluster, as the store of every member records them.
//!
//! Keys and JSON are the same as in etcd: the bucket `members` maps an id in hexadecimal to a member,
//! `members_removed` records removed members, and `cluster` contains the cluster version, see [`version`]. Only applied
//! log entries change the membership.
//!
//! # The steps of a change
//!
//! 1. The member that receives the request assigns the ID. It checks that the quorum survives the change, and that a
//!    learner has caught up (`src/core/member/membership/reconfigure.rs`). The server only reports which peers are
//!    connected, and since when (`src/server/cluster/reconfigure.rs`).
//! 2. The change waits until all earlier changes are applied and the leader has committed an entry in its term. Then it
//!    is proposed (`src/core/member/raft/changes.rs`).
//! 3. Apply checks the rules that must give the same result on every member: the member exists and was not removed, its
//!    URLs are acceptable, the limit on learners holds, and a voter remains. A refusal is only a reply to the client;
//!    for raft, the entry is like any other.
//! 4. Once the change is applied, raft and the transport learn of it (`src/core/member/raft/changes.rs`,
//!    `src/server/cluster/peer_handler.rs`).

pub mod border;
pub mod generation;
pub mod guard;
pub mod history;
pub mod ids;
pub mod reconfigure;
pub mod replica;
pub mod version;

use std::collections::{BTreeMap, BTreeSet};

use lockstep_proto::{etcdserverpb as pb, raftpb};
use serde::{Deserialize, Serialize};

use crate::member::error::EtcdError;
use crate::mvcc::read::Error;
use crate::mvcc::{Bucket, Buckets, Store};

use self::history::History;
use self::version::Downgrade;

/// One member. The JSON is the same as in etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Member {
    pub id: u64,
    #[serde(rename = "peerURLs", deserialize_with = "null_as_empty")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(rename = "clientURLs", skip_serializing_if = "Vec::is_empty", deserialize_with = "null_as_empty")]
    pub client_urls: Vec<String>,
}

/// The context of a conf change. The JSON is the same as in etcd, with the additional field `maxLearners`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChangeContext {
    #[serde(flatten)]
    pub member: Member,
    #[serde(rename = "isPromote", skip_serializing_if = "std::ops::Not::not")]
    pub is_promote: bool,
    /// The maximal number of learners, including the one that this change adds. The change contains the limit
    /// because all members must decide the same, even if their `--max-learners` flags differ.
    #[serde(rename = "maxLearners", skip_serializing_if = "Option::is_none")]
    pub max_learners: Option<u64>,
}

/// The maximal number of learners if neither the change nor this member's flags specify a limit.
pub const DEFAULT_MAX_LEARNERS: u64 = 1;

/// The context of a sponsor's removal. etcd and earlier releases ignore it.
const FOR_REJOIN: &[u8] = b"rejoin";
/// The row of a removed member, as in etcd. That of an [awaited](Membership::is_awaited) one lists its peer URLs.
const REMOVED: &[u8] = b"removed";

impl ChangeContext {
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers")
    }
}

impl Member {
    /// Whether the member has ever been started. Each member publishes its name when it starts.
    pub fn is_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// The member's name, or its id if it has not started.
    pub fn shown(&self) -> String {
        if self.is_started() { self.name.clone() } else { format!("{:x}", self.id) }
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers")
    }

    pub fn to_pb(&self) -> pb::Member {
        pb::Member {
            id: self.id,
            name: self.name.clone(),
            peer_ur_ls: self.peer_urls.clone(),
            client_ur_ls: self.client_urls.clone(),
            is_learner: self.is_learner,
        }
    }
}

/// The membership of the cluster as of the applied index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// The peer URLs of each member that [is awaited](Membership::is_awaited).
    awaited: BTreeMap<u64, Vec<String>>,
    /// The cluster version; `None` until a leader has set it.
    version: Option<String>,
    downgrade: Downgrade,
    history: History,
    /// While the history has no identity: the members that have published so, since this process started.
    unnamed: BTreeSet<u64>,
    /// The newest generation of log entries that a member can apply, for each member that has announced one; see
    /// [`generation`].
    generations: BTreeMap<u64, u64>,
    /// Whether a member runs with `--replica`, for each member that has said so; see [`replica`].
    replica_flags: BTreeMap<u64, bool>,
    /// The rules for an etcd's entries while no announcement is known: an etcd's store has none.
    pub(crate) assumed_rules: generation::Rules,
    /// For each member: how often it has asked the others to announce their generations again. The count starts
    /// when the process starts, or installs a snapshot.
    asked: BTreeMap<u64, u64>,
    /// This member's `--max-learners`. It is used for changes that an etcd has proposed, because these do not
    /// contain a limit. In etcd, too, each member uses its own limit.
    max_learners: Option<u64>,
}

/// The JSON of a member in the store: that of etcd, with additional fields. A release that does not know a
/// field drops it when it writes the member again.
#[derive(Serialize, Deserialize)]
struct Row {
    #[serde(flatten)]
    member: Member,
    #[serde(rename = "lockstepGeneration", default, skip_serializing_if = "is_zero")]
    generation: u64,
    #[serde(rename = "lockstepReplica", default, skip_serializing_if = "Option::is_none")]
    replica_flag: Option<bool>,
}

/// Replaces the member in a row of the store, and keeps the rest of the row.
pub(crate) fn with_member(row: &[u8], member: &Member) -> serde_json::Result<Vec<u8>> {
    let row: Row = serde_json::from_slice(row)?;
    serde_json::to_vec(&Row { member: member.clone(), ..row })
}

impl Membership {
    /// Reads the membership from a store, or from a view of one.
    pub fn load(store: &impl Buckets) -> Result<Membership, Error> {
        let mut membership = Membership { history: History::load(store)?, ..Membership::default() };
        for (key, value) in store.entries(Bucket::Members)? {
            let Row { member, generation, replica_flag } = serde_json::from_slice(&value)
                .map_err(|e| Error::Storage(format!("member {} is not JSON: {e}", String::from_utf8_lossy(&key))))?;
            if generation > 0 {
                membership.generations.insert(member.id, generation);
            }
            membership.replica_flags.extend(replica_flag.map(|flag| (member.id, flag)));
            membership.members.insert(member.id, member);
        }
        for (key, value) in store.entries(Bucket::MembersRemoved)? {
            let id = std::str::from_utf8(&key).ok().and_then(|hex| u64::from_str_radix(hex, 16).ok());
            membership.removed.extend(id);
            membership.awaited.extend(id.zip(serde_json::from_slice(&value).ok()));
        }
        membership.load_versions(store)?;
        Ok(membership)
    }

    /// Whether both are equal in all that a store keeps.
    pub fn is_stored_as(&self, loaded: &Membership) -> bool {
        let Membership { unnamed, assumed_rules, asked, max_learners, .. } = loaded.clone();
        Membership { unnamed, assumed_rules, asked, max_learners, ..self.clone() } == *loaded
    }

    /// All members, ascending by id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    pub fn member(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }

    pub fn is_removed(&self, id: u64) -> bool {
        self.removed.contains(&id)
    }

    /// Whether a sponsor has removed this member in order to add it again, and no member has got its URLs since.
    pub fn is_awaited(&self, id: u64) -> bool {
        self.awaited.contains_key(&id)
    }

    /// Sets this member's own limit of learners, for changes that do not contain a limit.
    pub(crate) fn set_max_learners(&mut self, most: Option<u64>) {
        self.max_learners = most;
    }

    /// The voters and learners, for raft.
    pub fn conf_state(&self) -> raftpb::ConfState {
        let ids = |learner| self.members.values().filter(move |m| m.is_learner == learner).map(|m| m.id).collect();
        raftpb::ConfState { voters: ids(false), learners: ids(true), ..Default::default() }
    }

    /// Whether the started voters are still a majority after a new voter, which has not started yet, is added. If
    /// the cluster has only one voter, it is enough that this voter has started.
    pub(crate) fn is_ready_to_add_voter(&self) -> bool {
        let (started, all) = self.count_voters(|_| true);
        (started, all) == (1, 1) || started > all.div_ceil(2)
    }

    /// Whether the started voters are still a majority after this member is removed.
    pub(crate) fn is_ready_to_remove_voter(&self, id: u64) -> bool {
        let (started, all) = self.count_voters(|m| m.id != id);
        started > all / 2
    }

    /// Whether the started voters are a majority after a learner is promoted. The learner counts as started.
    pub(crate) fn is_ready_to_promote(&self) -> bool {
        let (started, all) = self.count_voters(|_| true);
        started + 1 > all.div_ceil(2)
    }

    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|m| !m.is_learner)
    }

    pub fn learners(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|m| m.is_learner)
    }

    /// The ids of removed members, ascending.
    pub fn removed(&self) -> impl Iterator<Item = u64> {
        self.removed.iter().copied()
    }

    fn count_voters(&self, counts: impl Fn(&Member) -> bool) -> (usize, usize) {
        let voters = || self.voters().filter(|m| counts(m));
        (voters().filter(|m| m.is_started()).count(), voters().count())
    }

    /// Applies a conf change, or refuses it and changes nothing. The checks and their order are the same as in etcd,
    /// except that only Lockstep checks whether a voter remains. A forced removal begins its history in any case.
    pub fn apply_conf_change(&mut self, store: &mut Store, change: &raftpb::ConfChange) -> Result<(), EtcdError> {
        self.follow_force(store, change.context());
        let done = self.change(store, change);
        sometimes!(done.is_err(), "change of the membership refused");
        done
    }

    fn change(&mut self, store: &mut Store, change: &raftpb::ConfChange) -> Result<(), EtcdError> {
        use raftpb::ConfChangeType as T;
        let id = change.node_id();
        if id == 0 || self.removed.contains(&id) {
            return Err(EtcdError::MemberNotFound);
        }
        match change.r#type() {
            kind @ (T::ConfChangeAddNode | T::ConfChangeAddLearnerNode) => {
                let ChangeContext { mut member, is_promote, max_learners } = context(change)?;
                if is_promote {
                    return self.promote(store, id);
                }
                if self.members.contains_key(&id) {
                    return Err(EtcdError::MemberExists);
                }
                self.check_urls(id, &member.peer_urls)?;
                member.is_learner = kind == T::ConfChangeAddLearnerNode;
                let most = max_learners.or(self.max_learners).unwrap_or(DEFAULT_MAX_LEARNERS);
                if member.is_learner && self.learners().count() as u64 >= most {
                    return Err(EtcdError::TooManyLearners);
                }
                if !self.keeps_a_voter(change) {
                    return Err(EtcdError::MemberNotEnoughStarted);
                }
                sometimes!(!member.is_started(), "member added");
                self.replica_flags.extend(replica::is_marked(change).then_some((id, true)));
                let is_succeeded =
                    |_: &u64, urls: &mut Vec<String>| urls.iter().any(|it| member.peer_urls.contains(it));
                for (former, _) in self.awaited.extract_if(.., is_succeeded) {
                    store.bucket_put(Bucket::MembersRemoved, hex(former).as_bytes(), REMOVED);
                }
                self.save(store, member);
            }
            T::ConfChangeRemoveNode => {
                if !self.members.contains_key(&id) {
                    return Err(EtcdError::MemberNotFound);
                }
                if !self.keeps_a_voter(change) {
                    return Err(EtcdError::MemberNotEnoughStarted);
                }
                let awaited =
                    self.members.remove(&id).filter(|_| change.context() == FOR_REJOIN).map(|it| it.peer_urls);
                let row = awaited.as_ref().map(|urls| serde_json::to_vec(urls).expect("strings"));
                self.awaited.extend(awaited.map(|urls| (id, urls)));
                self.generations.remove(&id);
                self.replica_flags.remove(&id);
                self.removed.insert(id);
                store.bucket_delete(Bucket::Members, hex(id).as_bytes());
                store.bucket_put(Bucket::MembersRemoved, hex(id).as_bytes(), row.as_deref().unwrap_or(REMOVED));
                self.inherit_if_unnamed(store);
                sometimes!("member removed");
            }
            T::ConfChangeUpdateNode => {
                let Some(member) = self.members.get(&id).cloned() else { return Err(EtcdError::MemberNotFound) };
                let update = context(change)?.member;
                self.check_urls(id, &update.peer_urls)?;
                // Ignore the learner flag of the update. Raft is not told of updates, so it would not see the new
                // flag.
                let is_learner = if mutation!(UpdateForgetsLearner) { update.is_learner } else { member.is_learner };
                sometimes!(member.is_learner, "learner got other URLs");
                self.save(store, Member { peer_urls: update.peer_urls, is_learner, ..member });
            }
        }
        Ok(())
    }

    fn promote(&mut self, store: &mut Store, id: u64) -> Result<(), EtcdError> {
        let member = self.members.get(&id).ok_or(EtcdError::MemberNotFound)?;
        if !member.is_learner {
            return Err(EtcdError::MemberNotLearner);
        }
        sometimes!("learner promoted");
        self.save(store, Member { is_learner: false, ..member.clone() });
        Ok(())
    }

    /// Checks that no other member has one of these peer URLs.
    fn check_urls(&self, id: u64, urls: &[String]) -> Result<(), EtcdError> {
        let mut others = self.members.values().filter(|m| m.id != id).flat_map(|m| &m.peer_urls);
        if others.any(|url| urls.contains(url)) { Err(EtcdError::PeerUrlExists) } else { Ok(()) }
    }

    /// Whether at least one voter remains after the change. Raft cannot apply a change that leaves no voter, so
    /// every member that applied such a change would stop.
    fn keeps_a_voter(&self, change: &raftpb::ConfChange) -> bool {
        use raftpb::ConfChangeType as T;
        let is_removal = change.r#type() == T::ConfChangeRemoveNode;
        change.r#type() == T::ConfChangeAddNode
            || self.members.values().any(|m| !(m.is_learner || is_removal && m.id == change.node_id()))
    }

    /// Records the name and client URLs that a member has published. This clears the member's previous
    /// announcement, so the member must [`announce`](Membership::announce) again which entries it can apply.
    pub fn set_attributes(&mut self, store: &mut Store, id: u64, attributes: &pb::Attributes) {
        self.generations.remove(&id);
        if let Some(member) = self.members.get(&id) {
            let name = attributes.name.clone();
            self.save(store, Member { name, client_urls: attributes.client_urls.clone(), ..member.clone() });
        }
    }

    fn save(&mut self, store: &mut Store, member: Member) {
        let replica_flag = self.replica_flags.get(&member.id).copied();
        let row = Row { generation: self.generation(member.id), replica_flag, member };
        let json = serde_json::to_vec(&row).expect("strings and numbers");
        store.bucket_put(Bucket::Members, hex(row.member.id).as_bytes(), &json);
        self.members.insert(row.member.id, row.member);
    }
}

/// Parses the context of a conf change. An etcd stops if the context is not JSON. Here such a change is only
/// refused, because a faulty peer must not be able to stop all members with one entry.
fn context(change: &raftpb::ConfChange) -> Result<ChangeContext, EtcdError> {
    let context: Option<ChangeContext> = serde_json::from_slice(change.context()).ok();
    context.filter(|context| context.member.id == change.node_id()).ok_or(EtcdError::MemberBadUrls)
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn hex(id: u64) -> String {
    format!("{id:x}")
}

/// Reads `null` as an empty list, because Go writes a nil slice as `null`.
fn null_as_empty<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::<Vec<String>>::deserialize(deserializer)?.unwrap_or_default())
}
