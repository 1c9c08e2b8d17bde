//! `--auto-rejoin`: how a member without a sound log finds its place.
//!
//! Such a member, the *applicant*, may have forgotten votes and acknowledged entries, so it must not return under its
//! former ID. It first [surveys](Search) the members in its flags. If that does not settle the matter, a running
//! member, the *sponsor*, [decides](Sponsor::decide): it removes the former ID and adds a learner. Each step follows
//! from the membership alone, so either side may crash at any point.
//!
//! # What could go wrong
//!
//! * **Empty members could start a second cluster.** A member bootstraps a cluster only if all other members in its
//!   flags answer that they are empty, too, and no replica with data is known.
//! * **A stale peer could mistake the member for a new one.** That answer counts only if all members in the flags
//!   agree, or after a sponsor's linearizable read.
//! * **A second process could have a running member replaced.** After its read, the sponsor must find the applicant's
//!   nonce at the member's peer URLs, and must have no connection to the old ID.
//! * **A removed member could return.** Files are moved aside only after a sponsor has found the member in the member
//!   list.
//! * **A restored member could join the former cluster, if that is still running.** Sound files are moved only for a
//!   cluster of the same history. An etcd tells none, so a log that ends in term 1 is never taken for an old copy.
//! * **The addition could fail after the removal.** `precheck.rs` comes before each irreversible step.
//! * **A crash could interrupt the procedure.** The next step always follows from the current membership. The learner's
//!   ID is a hash of its URLs and a counter, by which the sponsor recognises that it is to be promoted.
//!
//! A removed member stays out, unless a sponsor has removed it, or its `--rejoin-incarnation` has changed since it last
//! served. Its sponsor must have the same history and list that ID as removed, which proves that the cluster has all
//! writes in the member's files.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::files::Peers;
use super::precheck::{self, Addition, Condition};
use crate::member::membership::guard::Local;
use crate::member::membership::history::History;
use crate::member::membership::reconfigure::Change;
use crate::member::membership::{Member, Membership, ids, replica};

/// The pause before a rejoined learner asks for its promotion again.
pub const PROMOTION_PAUSE_MS: u64 = 200;
const DEFAULT_TOKEN: &str = "etcd-cluster";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Applicant {
    pub name: String,
    pub peer_urls: Vec<String>,
    /// `--initial-cluster-token`, unless the flags say `existing`.
    pub token: Option<String>,
    /// Differs for each process. The sponsor expects it at `peer_urls`.
    pub nonce: u64,
    /// Whether damaged files are still in place.
    pub has_files: bool,
    /// Whose files these are or were; 0 if that is not known.
    pub lost_id: u64,
    pub cluster_id: u64,
    /// An operator has made this member a learner, and it stays one.
    pub stays_learner: bool,
    /// `--replica`. A [`Search`] then sets `stays_learner`, too.
    pub is_replica: bool,
    /// That of the files. `None` if only earlier releases have run on them.
    pub history: Option<History>,
    /// The files are not damaged, but an old copy.
    pub is_sound: bool,
    /// Its supervisor wants it to be a member, even if it has been removed: see `--rejoin-incarnation`.
    pub is_wanted: bool,
    /// The disk space that a store could take beside the files. The host measures it for each request.
    pub free_bytes: Option<u64>,
    pub files_bytes: u64,
}

/// What an applicant tells those who ask at its peer URLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    pub nonce: u64,
    /// The cluster that it would found with the other initial members; `None` if it knows of an earlier life.
    pub founds: Option<u64>,
    /// It has a member's files, in place or aside.
    #[serde(default)]
    pub has_data: bool,
}

/// What an applicant hears from another member of its flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    Silent,
    Applicant(Presence),
    /// A new member that has not received anything yet.
    Newcomer,
    Cluster {
        cluster_id: u64,
        members: Vec<Member>,
        history: History,
    },
}

/// The identity with which a new member starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Admission {
    pub member_id: u64,
    pub cluster_id: u64,
    pub members: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Plan {
    /// Start as an initial member of a new cluster.
    Found,
    Enter(Admission),
    /// Ask a sponsor.
    Apply,
    Wait(String),
}

/// An applicant with an empty directory, from its start until it has an [`Admission`].
#[derive(Clone, Debug)]
pub struct Search {
    pub applicant: Applicant,
    /// Whether it is known to have been a member.
    pub is_replaced: bool,
    pub(super) founds: Option<u64>,
    /// It has last heard a replica, or a cluster that does not list it. Peers that do not hear them must not bootstrap.
    is_beside_cluster: bool,
    /// The peer URLs of replicas outside `--initial-cluster`, which are also their names in a survey.
    pub(super) replicas: BTreeSet<String>,
    owner: Option<u64>,
}

/// A sponsor's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// The cluster has a quorum and wants this member: put the files aside, and apply again.
    PutAside,
    /// Likewise, and the cluster is of the same history. So the files may be deleted to make space for this store.
    Redundant {
        store_bytes: u64,
    },
    Enter(Admission),
    /// The member must not return, for this reason.
    Refused(String),
    Wait(String),
    /// Likewise, for a reason that `doctor` acts on.
    Blocked(String, Blocker),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Blocker {
    /// `--max-learners` is reached.
    LearnerLimit,
    /// The peer is a learner, and may have the last copy of the data.
    Learner,
    #[serde(other)]
    Unknown,
}

/// What a running member knows, after it has tried a linearizable read.
#[derive(Clone, Copy, Debug)]
pub struct Sponsor<'a> {
    pub local: Local,
    /// Whether that read has succeeded.
    pub has_quorum: bool,
    pub token: &'a str,
    pub membership: &'a Membership,
    /// The peers with which it has a connection.
    pub connected: &'a [u64],
    pub max_learners: u64,
    /// The members that it knows to be in a worse condition, itself included.
    pub unsound: &'a [(u64, Condition)],
    pub store_bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Say(Verdict),
    /// Make this change, and decide again.
    Change(Change),
}

impl Applicant {
    /// The member that has one of this applicant's URLs.
    pub fn among<'a>(&self, members: impl IntoIterator<Item = &'a Member>) -> Option<&'a Member> {
        members.into_iter().find(|member| member.peer_urls.iter().any(|url| self.peer_urls.contains(url)))
    }

    /// The verdict that has this applicant wait.
    pub fn waits(&self, why: String, blocker: Option<Blocker>) -> Verdict {
        match blocker {
            Some(blocker) => Verdict::Blocked(why, blocker),
            None => Verdict::Wait(why),
        }
    }

    /// Whether a process may have voted or acknowledged entries as this member.
    pub(crate) fn has_run(&self, member: &Member) -> bool {
        (!member.client_urls.is_empty() || member.id == self.lost_id) && !mutation!(WipedMemberKeepsId)
    }

    /// Whether the files may be given up for a cluster of this history. Damaged files may, unless they are known to be
    /// of another one. Sound files need proof, or neither side may have begun since there are identities.
    pub(crate) fn may_yield_to(&self, cluster: History) -> bool {
        let own = self.history.unwrap_or_default();
        let is_old = |history: History| history.is_unknown() || history == History::INHERITED;
        !own.differs(cluster)
            && (!self.is_sound || own.is_named() && cluster.is_named() || is_old(own) && is_old(cluster))
    }

    /// Only the process that has a member's URLs may have that member replaced. `heard` is the answer at these URLs.
    pub fn check_presence(&self, heard: &Heard) -> Result<(), &'static str> {
        match heard {
            Heard::Applicant(presence) if presence.nonce == self.nonce => Ok(()),
            _ if mutation!(TwinReplacesMember) => Ok(()),
            Heard::Silent => Err("it cannot reach this member: check --initial-advertise-peer-urls"),
            _ => Err("another process runs at this member's peer URLs: stop one of the two"),
        }
    }
}

impl Search {
    /// `founds` is the cluster that the flags describe, if they make this an initial member. `owner` is the member
    /// whose empty log is in the directory.
    pub fn new(applicant: Applicant, noted: Option<&Peers>, founds: Option<u64>, owner: Option<u64>) -> Search {
        let applicant = Applicant { stays_learner: applicant.stays_learner || applicant.is_replica, ..applicant };
        let founds = founds.filter(|_| noted.is_none());
        let is_replaced = noted.is_some();
        Search { applicant, is_replaced, founds, is_beside_cluster: false, replicas: BTreeSet::new(), owner }
    }

    pub(crate) fn presence(&self) -> Presence {
        let has_data = self.applicant.has_files || self.applicant.cluster_id != 0;
        Presence { nonce: self.applicant.nonce, founds: self.founds.filter(|_| !self.is_beside_cluster), has_data }
    }

    /// Removes the answers of replicas that have been emptied, or that a restore of the voters has dropped.
    pub(super) fn drop_former_replicas(&mut self, heard: &mut Vec<(String, Heard)>) {
        let mut of_voters = Vec::new();
        for (name, heard) in heard.iter() {
            let Heard::Cluster { members, history, .. } = heard else { continue };
            let is_replica = match members.iter().find(|member| member.peer_urls.contains(name)) {
                // A recovery may have made a voter of a replica.
                Some(member) => member.is_learner,
                None => self.replicas.contains(name),
            };
            if is_replica {
                self.replicas.insert(name.clone());
            } else {
                self.replicas.remove(name);
                of_voters.push(*history);
            }
        }
        heard.retain(|(name, heard)| match heard {
            _ if !self.replicas.contains(name) => true,
            _ if of_voters.iter().any(|history| history.is_pending()) => false,
            Heard::Cluster { history, .. } => !of_voters.iter().any(|it| it.differs(*history)),
            Heard::Applicant(presence) => presence.has_data,
            Heard::Silent | Heard::Newcomer => true,
        });
    }

    /// `heard` has all other members of the flags, by name.
    pub fn hear(&mut self, heard: &[(String, Heard)]) -> Plan {
        let lacks_it =
            |heard: &Heard| matches!(heard, Heard::Cluster { members, .. } if self.applicant.among(members).is_none());
        let replica = heard.iter().map(|(name, _)| name).find(|name| self.replicas.contains(*name));
        self.is_beside_cluster = replica.is_some() || heard.iter().any(|(_, heard)| lacks_it(heard));
        // What only a replica has said counts for one survey, because a restore may follow.
        self.is_replaced &= self.founds.is_none();
        for (name, heard) in heard {
            let Heard::Cluster { cluster_id, members, .. } = heard else { continue };
            // The cluster's ID derives from its token, which members that were added later may lack.
            if self.founds == Some(*cluster_id) {
                self.applicant.token = None;
            }
            let others = |own: &Member| members.iter().filter(|it| !it.is_learner && it.id != own.id).count();
            match self.applicant.among(members) {
                // An empty log has forgotten nothing, unless its member has published itself from another volume.
                // One of two voters cannot be replaced, so the guard decides there.
                Some(own) if Some(own.id) == self.owner && (own.client_urls.is_empty() || others(own) < 2) => {
                    self.is_replaced = false;
                    return Plan::Enter(Admission {
                        member_id: own.id,
                        cluster_id: *cluster_id,
                        members: members.clone(),
                    });
                }
                Some(own) if self.applicant.has_run(own) => {
                    self.applicant.stays_learner =
                        self.applicant.is_replica || own.is_learner && !is_to_be_promoted(*cluster_id, own);
                    (self.is_replaced, self.founds) = (true, self.founds.filter(|_| self.replicas.contains(name)));
                }
                _ => {}
            }
        }
        match plan(&self.applicant, self.founds, heard) {
            // A member that knows its cluster may also ask the peers that its flags do not name.
            Plan::Wait(_) if self.applicant.cluster_id != 0 => Plan::Apply,
            Plan::Wait(_)
                if let Some(url) = replica
                    && !heard.iter().any(|(_, heard)| matches!(heard, Heard::Cluster { .. })) =>
            {
                Plan::Wait(format!(
                    "the replica at {url} does not serve, but may have the cluster's data: start or `salvage` it, or \
                     restore a backup; to begin anew, delete the replica and restart the voters"
                ))
            }
            plan => plan,
        }
    }

    /// The place that the applicant would take without `--auto-rejoin`: all running members list it as new. It may do
    /// so if none of them will ever be a sponsor. The guard then protects the cluster.
    pub(crate) fn unsponsored_place(&self, heard: &[(String, Heard)]) -> Option<Admission> {
        let mut places = heard.iter().filter_map(|(_, heard)| {
            let Heard::Cluster { cluster_id, members, .. } = heard else { return None };
            let own = self.applicant.among(members).filter(|own| !self.applicant.has_run(own));
            Some(own.map(|own| Admission { member_id: own.id, cluster_id: *cluster_id, members: members.clone() }))
        });
        let first = places.next()??;
        let ids = |place: &Admission| (place.member_id, place.cluster_id);
        places.all(|other| other.is_some_and(|other| ids(&other) == ids(&first))).then_some(first)
    }
}

/// What an applicant with an empty directory does. `heard` has all other members of its flags, by name. `founds` is
/// that of its own [`Presence`].
pub fn plan(applicant: &Applicant, founds: Option<u64>, heard: &[(String, Heard)]) -> Plan {
    let is_new = |heard: &Heard| matches!(heard, Heard::Applicant(other) if other.founds.is_some());
    let places = heard.iter().filter_map(|(_, heard)| match heard {
        Heard::Cluster { cluster_id, members, .. } => Some((*cluster_id, members, applicant.among(members))),
        _ => None,
    });
    let places = Vec::from_iter(places);
    let Some(&(cluster_id, members, listed)) = places.first() else {
        let agrees = |heard: &Heard| matches!(heard, Heard::Applicant(other) if other.founds == founds);
        return match (founds, heard.iter().find(|(_, heard)| !agrees(heard))) {
            (Some(_), None) => Plan::Found,
            (Some(_), Some((_, Heard::Silent))) if mutation!(SilenceFounds) => Plan::Found,
            (Some(_), Some((name, Heard::Silent))) => Plan::Wait(format!(
                "{name} does not answer, and may have the cluster's data: a new cluster starts when all members of \
                 --initial-cluster run"
            )),
            (Some(_), Some((name, other))) if is_new(other) => {
                Plan::Wait(format!("{name} has another --initial-cluster or --initial-cluster-token: make them equal"))
            }
            _ => Plan::Wait("no member of the cluster runs with its data".to_owned()),
        };
    };
    if places.iter().any(|(other, ..)| *other != cluster_id) {
        return Plan::Wait("the members of --initial-cluster belong to different clusters: list only one".to_owned());
    }
    // A member that is silent or damaged may be the only one that knows of an earlier start.
    let have_all_answered =
        heard.iter().all(|(_, heard)| is_new(heard) || matches!(heard, Heard::Cluster { .. } | Heard::Newcomer));
    let unstarted =
        |listed: Option<&Member>| listed.filter(|member| !applicant.has_run(member)).map(|member| member.id);
    match unstarted(listed) {
        Some(member_id) if have_all_answered && places.iter().all(|place| unstarted(place.2) == Some(member_id)) => {
            Plan::Enter(Admission { member_id, cluster_id, members: members.clone() })
        }
        _ if listed.is_none() && founds.is_some() && is_meant_for_another(applicant, members, heard) => {
            Plan::Wait(format!(
                "--initial-cluster describes a new cluster, but names a member of cluster {cluster_id:x}: correct it, \
                 or use --initial-cluster-state=existing to join that cluster"
            ))
        }
        _ => Plan::Apply,
    }
}

/// Whether the flags share only a minority with this cluster, on both sides. The default token shows no intent to join.
fn is_meant_for_another(applicant: &Applicant, members: &[Member], heard: &[(String, Heard)]) -> bool {
    let is_member = |(name, heard): &&(String, Heard)| match heard {
        Heard::Cluster { .. } | Heard::Newcomer => true,
        Heard::Silent => members.iter().any(|member| member.name == *name),
        Heard::Applicant(_) => false,
    };
    let shared = heard.iter().filter(is_member).count();
    applicant.token.as_deref() == Some(DEFAULT_TOKEN)
        && 2 * shared < members.len().min(heard.len() + 1)
        && !mutation!(OutsiderJoins)
}

/// Whether a peer has restored data, and waits for its first quorum. An empty initial member then joins instead of
/// bootstrapping: without a log it cannot campaign, so empty members cannot outvote the data.
pub fn awaits_quorum(cluster_id: u64, heard: &Heard) -> bool {
    matches!(heard, Heard::Cluster { cluster_id: theirs, history, .. } if *theirs == cluster_id && history.is_pending())
        && !mutation!(EmptyOutvotesRestore)
}

impl Sponsor<'_> {
    /// The caller has [checked](Applicant::check_presence) the applicant.
    pub fn decide(&self, applicant: &Applicant) -> Decision {
        let (Local { member_id, cluster_id }, name) = (self.local, &applicant.name);
        let wait = |reason: String| Decision::Say(Verdict::Wait(reason));
        let refuse = |reason: String| Decision::Say(Verdict::Refused(reason));
        if !self.has_quorum && !mutation!(SponsorWithoutQuorum) {
            return wait("its cluster has no quorum".to_owned());
        }
        if ![0, cluster_id].contains(&applicant.cluster_id) {
            return refuse(format!("the data directory is of cluster {:x}, not {cluster_id:x}", applicant.cluster_id));
        }
        let history = self.membership.history();
        if applicant.has_files && !applicant.may_yield_to(history) && !mutation!(StrangerSponsors) {
            let (own, theirs) = (applicant.history.unwrap_or_default().shown(), history.shown());
            return wait(format!("the files are of history {own}, but that cluster is of history {theirs}"));
        }
        if applicant.cluster_id == 0 && applicant.token.as_ref().is_some_and(|token| token != self.token) {
            return wait(format!(
                "cluster {cluster_id:x} has another --initial-cluster-token: use that token or \
                 --initial-cluster-state=existing to join it, or stop its members to start a new one"
            ));
        }
        let listed = applicant.among(self.membership.members());
        let namesake = self.membership.members().find(|member| member.name == *name && Some(*member) != listed);
        if let Some(Member { id, peer_urls, .. }) = namesake.or(listed.filter(|it| !has_same_urls(it, applicant))) {
            return wait(format!(
                "member {id:x} has this name or URL, with the peer URLs {}: correct the flags, or use `lockstepctl \
                 member update` or `member remove`",
                peer_urls.join(",")
            ));
        }
        let is_wanted = applicant.is_wanted || self.membership.is_awaited(applicant.lost_id);
        match listed {
            Some(Member { id, .. }) if *id == member_id || self.connected.contains(id) => {
                wait(format!("member {id:x} is running: stop it, or give this process another name and other URLs"))
            }
            None if applicant.has_files && mutation!(RemovedMemberRejoins) => Decision::Say(Verdict::PutAside),
            // The removal is in this cluster's log, and so is each write that the member has acknowledged before it.
            None if applicant.has_files && !(is_wanted && self.membership.is_removed(applicant.lost_id)) => {
                refuse("it has been removed from the cluster; to add it again, empty its data directory".to_owned())
            }
            Some(member) if !applicant.has_files && !applicant.has_run(member) => {
                let members = self.membership.members().cloned().collect();
                Decision::Say(Verdict::Enter(Admission { member_id: member.id, cluster_id, members }))
            }
            _ if let Err(verdict) = self.precheck(applicant, listed) => Decision::Say(verdict),
            _ if self.has_all_of(applicant) => Decision::Say(Verdict::Redundant { store_bytes: self.store_bytes }),
            _ if applicant.has_files => Decision::Say(Verdict::PutAside),
            Some(member) => Decision::Change(Change::Vacate { id: member.id }),
            None => {
                let mut ids = rejoined_ids(cluster_id, &applicant.peer_urls, applicant.stays_learner);
                let id = ids.find(|id| !self.membership.is_removed(*id)).unwrap_or_default();
                let member =
                    Member { id, peer_urls: applicant.peer_urls.clone(), is_learner: true, ..Member::default() };
                Decision::Change(Change::Add { member, max_learners: Some(self.learner_limit(applicant, None)) })
            }
        }
    }

    /// Whether this cluster has each acknowledged write in the applicant's files.
    fn has_all_of(&self, applicant: &Applicant) -> bool {
        let history = self.membership.history();
        let is_same = |own: History| own.is_named() && history.is_named() && !own.differs(history);
        applicant.has_files && (applicant.history.is_some_and(is_same) || mutation!(StrangerSponsors))
    }

    fn learner_limit(&self, applicant: &Applicant, leaves: Option<&Member>) -> u64 {
        let staying = replica::ids(self.membership).into_iter().filter(|id| leaves.is_none_or(|it| it.id != *id));
        replica::limit_with(self.membership, self.max_learners, staying.count() + usize::from(applicant.is_replica))
    }

    fn precheck(&self, applicant: &Applicant, leaves: Option<&Member>) -> Result<(), Verdict> {
        let condition = |id: u64| match self.unsound.iter().find(|(unsound, _)| *unsound == id) {
            _ if id != self.local.member_id && !self.connected.contains(&id) => Condition::Absent,
            Some((_, condition)) => *condition,
            None if id == self.local.member_id => Condition::Sound,
            None => Condition::Runs,
        };
        let stays = |member: &&Member| Some(*member) != leaves;
        let voters = Vec::from_iter(self.membership.voters().filter(stays).map(|it| (it.shown(), condition(it.id))));
        let freed_bytes = if self.has_all_of(applicant) { applicant.files_bytes } else { 0 };
        let exempt = self.learner_limit(applicant, leaves) - self.max_learners;
        let addition = Addition {
            learners: (self.membership.learners().filter(stays).count() as u64).saturating_sub(exempt),
            max_learners: self.max_learners,
            store_bytes: self.store_bytes,
            free_bytes: applicant.free_bytes.map(|free_bytes| free_bytes.saturating_add(freed_bytes)),
        };
        let blocker = (addition.learners >= addition.max_learners).then_some(Blocker::LearnerLimit);
        precheck::check(&voters, Some(addition)).map_err(|why| applicant.waits(why, blocker))
    }
}

/// Whether a removed member has only been replaced by a later life of its own, as when its volume was missing at one
/// start. Its directory is then an old copy. `own` is its entry, and `heard` the answer of a peer.
pub fn is_superseded(cluster_id: u64, own_history: History, own: &Member, heard: &Heard) -> bool {
    let Heard::Cluster { cluster_id: theirs, members, history } = heard else { return false };
    if history.differs(own_history) && !mutation!(StrangerSponsors) {
        return false;
    }
    let successor = members.iter().find(|member| member.id != own.id && member.peer_urls == own.peer_urls);
    let has_rejoined = |it: &Member| {
        let ids = |stays_learner| rejoined_ids(cluster_id, &it.peer_urls, stays_learner);
        ids(false).zip(ids(true)).any(|(voter, learner)| it.id == voter || it.id == learner)
    };
    *theirs == cluster_id && successor.is_some_and(has_rejoined)
}

/// Whether a sponsor has added this member to become a voter. The ID says so, and outlasts the loss of any file.
pub fn is_to_be_promoted(cluster_id: u64, member: &Member) -> bool {
    member.is_learner && rejoined_ids(cluster_id, &member.peer_urls, false).any(|id| id == member.id)
}

fn rejoined_ids(cluster_id: u64, peer_urls: &[String], stays_learner: bool) -> impl Iterator<Item = u64> {
    const MOST_LIVES: u64 = 10_000;
    let series = if stays_learner { "rejoined-learner" } else { "rejoined" };
    (0..MOST_LIVES).map(move |life| ids::member_id(peer_urls, &format!("{series}-{cluster_id:x}-{life}")))
}

fn has_same_urls(member: &Member, applicant: &Applicant) -> bool {
    let (own, listed) = (&applicant.peer_urls, &member.peer_urls);
    own.iter().all(|url| listed.contains(url)) && listed.iter().all(|url| own.contains(url))
}

/// Whether a sponsor goes on although the applicant may have ended: it has just removed the applicant's member, and the
/// cluster must not stay smaller.
pub fn owes_addition(last: Option<&Change>, applicant: &Applicant, membership: &Membership) -> bool {
    matches!(last, Some(Change::Vacate { .. })) && applicant.among(membership.members()).is_none()
}
