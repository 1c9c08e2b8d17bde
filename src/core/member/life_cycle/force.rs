//! Whether `--force-new-cluster` may take effect, by what runs at the URLs of the member and of its peers.
//!
//! A force drops each write that this member lacks, and stops the peers that reach it. So it must be the only way on:
//!
//! * The flag is *spent* once the member has run with it in a cluster of several, until one start without it. But
//!   one of two voters has every acknowledged write if it has outlived the other one, its *partner*. Its spent flag is
//!   then ignored only while the partner answers. The partner of a voter that has ended first may have been forced.
//! * No force happens beside a majority, a leader or a longer log.
//! * Of two *rivals*, which are survivors of one cluster that are both forced, only one serves. Each shows its [`Bid`]
//!   before it asks, so at least one of them sees the other. Rivals that could not meet then do so later: a forced
//!   member keeps asking at the URLs of its former peers for as long as it is alone.
//!
//! None of that applies to a copy, as for staging. No peer calls its URLs.

use std::collections::BTreeSet;

use lockstep_proto::raftpb::EntryType;
use serde::{Deserialize, Serialize};

use super::evidence::{Cluster, Force, Marker};
use super::peers::LogEnd;
use crate::member::membership::guard::Local;
use crate::member::membership::history::History;
use crate::member::membership::{Member, Membership};
use crate::member::remains::Remains;
use crate::member::repair::boot_repair::Setup;
use crate::member::repair::files::{Files, Peers};
use crate::wal::Wal;

/// The pause between two looks of a running member for its rivals.
pub const RIVAL_PAUSE_MS: u64 = 1_000;
/// The log is searched for changes of the membership in chunks of this size.
const CHUNK_BYTES: usize = 1 << 20;

/// What a member tells at its peer URLs from its survey until it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Bid {
    /// Differs for each process.
    pub nonce: u64,
    pub member_id: u64,
    pub cluster_id: u64,
    pub history: History,
    /// The term and the index of its last entry.
    pub last: (u64, u64),
    pub is_spent: bool,
}

/// What is at one URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sighting {
    /// Nothing, or a process that has not booted and makes no bid.
    Nobody,
    Bids(Bid),
    Runs(Runner),
}

/// A member that has booted. An etcd tells only the cluster ID and the members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Runner {
    pub member_id: Option<u64>,
    pub cluster_id: u64,
    pub members: Vec<Member>,
    pub history: History,
    pub has_leader: bool,
    pub log_end: Option<LogEnd>,
}

/// Tells a running member whether it has outlived its partner.
#[derive(Debug, Default)]
pub struct PartnerWatch {
    /// The partner to which this process has been connected.
    met: Option<u64>,
}

/// What the files and the flags say about a member that is to be forced, or was forced and is still alone.
#[derive(Clone, Debug)]
pub(super) struct Survivor {
    pub bid: Bid,
    pub peer_urls: BTreeSet<String>,
    /// Where its cluster calls it.
    listed: Vec<String>,
    /// The peer URLs in the flags of this process, and of the last one.
    advertised: (Vec<String>, Vec<String>),
    has_flag: bool,
    is_restored: bool,
    /// The ID of the partner, if the flag is spent and no write can have been acknowledged without this member.
    partner: Option<u64>,
}

impl PartnerWatch {
    /// Whether this process has had a connection to the partner, and has lost it.
    pub fn has_outlived(
        &mut self,
        member_id: u64,
        membership: &Membership,
        is_connected: impl Fn(u64) -> bool,
    ) -> bool {
        let Some(partner) = partner_in(membership, member_id) else { return false };
        let is_connected = is_connected(partner);
        if is_connected {
            self.met = Some(partner);
        }
        !is_connected && self.met == Some(partner)
    }
}

impl Bid {
    /// Of two rivals, the higher one goes on.
    fn rank(&self) -> impl Ord {
        (self.history.recovery, self.last, self.member_id)
    }
}

impl Runner {
    fn member_at(&self, url: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.peer_urls.iter().any(|listed| listed == url))
    }

    fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    fn votes_at(&self, url: &str) -> bool {
        self.member_at(url).is_some_and(|member| !member.is_learner)
    }

    /// Whether this is a cluster that was forced at a peer's URL. A cluster that still lists the member is its former
    /// one, or a copy of it.
    fn is_rival(&self, url: &str, local: Local, history: History) -> bool {
        let is_kin = self.cluster_id == local.cluster_id && !self.history.is_unrelated(history);
        let is_forced = self.history.recovery > 0 && self.history != history;
        is_kin && is_forced && self.member(local.member_id).is_none() && self.member_at(url).is_some()
    }
}

/// Whether a running member must stop for the rival at this URL. It yields to one that has grown. Two single members
/// decide by their histories, and so agree on which of them stays.
pub fn yields(local: Local, membership: &Membership, url: &str, sighting: &Sighting) -> bool {
    let (Sighting::Runs(other), history) = (sighting, membership.history()) else { return false };
    let is_weaker = other.members.len() > 1 || other.history.recovery > history.recovery;
    let is_alone = membership.members().count() == 1 && history.recovery > 0;
    is_alone && other.is_rival(url, local, history) && is_weaker && !mutation!(RivalsBothServe)
}

/// Whether a member that runs with the flag in this cluster has spent it. A force may still undo a first addition whose
/// member never starts: no write commits without this member then.
pub fn spends_flag(member_id: u64, membership: &Membership) -> bool {
    let others = || membership.members().filter(|member| member.id != member_id);
    others().count() > 1 || others().any(|member| membership.has_run(member.id))
}

/// The other voter, if this member is one of two.
fn partner_in(membership: &Membership, member_id: u64) -> Option<u64> {
    match Vec::from_iter(membership.voters().map(|voter| voter.id))[..] {
        [own, other] | [other, own] if own == member_id => Some(other),
        _ => None,
    }
}

/// The partner in the store, unless a later entry of the log changes the members.
fn partner_of(files: &Files, Remains { member_id, membership, applied, last_index, .. }: &Remains) -> Option<u64> {
    let partner = partner_in(membership, *member_id)?;
    let (log, mut next) = (files.log()?, applied + 1);
    while next <= *last_index {
        let entries =
            log.entries(next, CHUNK_BYTES).ok().filter(|it| it.first().is_some_and(|it| it.index() == next))?;
        entries.iter().all(|entry| entry.r#type() == EntryType::EntryNormal).then_some(())?;
        next += entries.len() as u64;
    }
    Some(partner)
}

impl Survivor {
    /// `None` if there is nobody to ask. `is_restored` means that all markers are about other files.
    pub(super) fn examine(
        Setup { files, applicant, .. }: &Setup,
        force: Force,
        marker: Marker,
        is_restored: bool,
    ) -> Option<Survivor> {
        let (noted, history, rivals) = match is_restored {
            true => Default::default(),
            false => (files.peers().unwrap_or_default(), files.history().unwrap_or_default(), files.rivals()),
        };
        let remains = match force {
            Force::Off if rivals.is_empty() || !noted.peer_urls.is_empty() => return None,
            Force::Off => {
                let owner = Wal::owner(&*files.wal_disk, &files.wal_dir).ok()?;
                Remains { member_id: owner.member_id, cluster_id: owner.cluster_id, ..Remains::default() }
            }
            // A directory of an etcd has no notes, and a crash sets the store back.
            Force::Flag | Force::Ordered => Remains::read(files, |so_far| so_far.membership.members().next().is_none()),
        };
        let Remains { member_id, cluster_id, membership, .. } = &remains;
        let is_spent = force == Force::Flag && noted.is_force_spent(history) && !mutation!(SpentForceObeyed);
        // A marker says that the files lack something, or that the cluster has gone on without them.
        let has_all_writes = is_spent && noted.has_outlived_partner && marker == Marker::None;
        let Peers { peer_urls: noted_urls, advertised, .. } = noted;
        let listed = membership.member(*member_id).map_or(advertised.clone(), |own| own.peer_urls.clone());
        let others = membership.members().filter(|it| it.id != *member_id).flat_map(|it| it.peer_urls.clone());
        let peer_urls = others.chain(noted_urls).chain(rivals).filter(|url| !listed.contains(url));
        let survivor = Survivor {
            bid: Bid {
                nonce: applicant.nonce,
                member_id: *member_id,
                cluster_id: *cluster_id,
                history: history.or_later(membership.history()),
                last: (remains.last_term, remains.last_index),
                is_spent,
            },
            peer_urls: peer_urls.collect(),
            listed,
            advertised: (applicant.peer_urls.clone(), advertised),
            has_flag: force != Force::Off,
            is_restored,
            partner: has_all_writes.then(|| partner_of(files, &remains)).flatten(),
        };
        (!survivor.peer_urls.is_empty()).then_some(survivor)
    }

    pub(super) fn urls(&self) -> Vec<String> {
        self.peer_urls.iter().chain(&self.listed).cloned().collect()
    }

    /// `sightings` are those at [`Survivor::urls`]. A leader counts only if the member `has_waited`: a peer remembers a
    /// dead one until its election timeout.
    pub(super) fn find_cluster(&self, sightings: &[Sighting], has_waited: bool) -> Cluster {
        let Bid { member_id, cluster_id, history, last: (last_term, last_index), is_spent, .. } = self.bid;
        let runners = Vec::from_iter(self.peer_urls.iter().zip(sightings).filter_map(|(url, it)| match it {
            Sighting::Runs(runner) if runner.cluster_id == cluster_id => Some((url, runner)),
            _ => None,
        }));
        let peers = Vec::from_iter(runners.iter().copied().filter(|(_, it)| self.has_flag && self.is_peer(it)));
        let runs = |it: &&Member| it.id == member_id || peers.iter().any(|(url, _)| it.peer_urls.contains(url));
        let has_majority = peers.iter().any(|(url, peer)| {
            let voters = || peer.members.iter().filter(|member| !member.is_learner);
            let has_voter = peer.votes_at(url) || voters().filter(runs).any(|voter| voter.id != member_id);
            has_voter && 2 * voters().filter(runs).count() > voters().count()
        });
        if self.has_flag && !self.is_called(sightings) {
            if self.original_runs(sightings) {
                return Cluster::OfCopy;
            }
            if !self.has_listed_flags(peers.iter().map(|(_, peer)| *peer)) {
                return if is_spent && has_majority { Cluster::SpentElsewhere } else { Cluster::OfCopy };
            }
        }
        let rival_bids = sightings.iter().filter_map(|it| if let Sighting::Bids(bid) = it { Some(bid) } else { None });
        let best_bid = rival_bids.filter(|bid| self.competes_with(bid)).max_by_key(|bid| bid.rank());
        let is_longer = |end: LogEnd| end.index > last_index && end.term >= last_term;
        let has_leader = peers.iter().any(|(url, peer)| peer.has_leader && peer.votes_at(url));
        let local = Local { member_id, cluster_id };
        let is_partner = |bid: &Bid| Some(bid.member_id) == self.partner && bid.cluster_id == cluster_id;
        let partner_starts = sightings.iter().any(|it| matches!(it, Sighting::Bids(bid) if is_partner(bid)));
        let has_lost_partner = self.partner.is_some() && !has_majority && !partner_starts;
        match best_bid {
            _ if is_spent && !has_lost_partner => Cluster::Spent,
            _ if mutation!(ForceOverrulesPeers) => Cluster::Lost,
            _ if runners.iter().any(|(url, it)| it.is_rival(url, local, history)) => Cluster::Rival,
            _ if has_majority || has_leader && has_waited => Cluster::Majority,
            Some(bid) if bid.rank() > self.bid.rank() => Cluster::Rival,
            Some(_) => Cluster::Unsettled,
            None if has_leader => Cluster::Unsettled,
            None if peers.iter().any(|(_, peer)| peer.log_end.is_some_and(is_longer)) => Cluster::Ahead,
            None => Cluster::Lost,
        }
    }

    /// Whether it has data of this member's history. Members that have started on empty directories have none. For
    /// restored files, a cluster that knows their member as started is the one from before the restore.
    fn is_peer(&self, other: &Runner) -> bool {
        let has_run = |member: &Member| !member.client_urls.is_empty();
        let is_former = self.is_restored && other.member(self.bid.member_id).is_none_or(has_run);
        !other.history.differs(self.bid.history) && other.members.iter().any(has_run) && !is_former
    }

    fn competes_with(&self, other: &Bid) -> bool {
        let is_kin = other.cluster_id == self.bid.cluster_id && !other.history.is_unrelated(self.bid.history);
        is_kin && other.member_id != self.bid.member_id && !other.is_spent
    }

    /// Whether the cluster's calls are sure to arrive at this process, whatever its flags say.
    fn is_called(&self, sightings: &[Sighting]) -> bool {
        sightings.contains(&Sighting::Bids(self.bid))
            || self.advertised.0.iter().any(|url| self.peer_urls.contains(url))
    }

    fn original_runs(&self, sightings: &[Sighting]) -> bool {
        let Bid { member_id, cluster_id, .. } = self.bid;
        let is_original = |it: &Runner| it.cluster_id == cluster_id && it.member_id.is_none_or(|id| id == member_id);
        sightings.iter().skip(self.peer_urls.len()).any(|it| matches!(it, Sighting::Runs(it) if is_original(it)))
    }

    /// The member list may spell the URLs differently from the flags, and may have changed while the member was down.
    fn has_listed_flags<'a>(&self, peers: impl Iterator<Item = &'a Runner>) -> bool {
        let (own, former) = &self.advertised;
        let updated = peers.filter_map(|peer| peer.member(self.bid.member_id)).flat_map(|it| it.peer_urls.clone());
        let known = Vec::from_iter(updated.chain(self.listed.clone()).chain(former.clone()));
        known.is_empty() || known.iter().any(|url| own.contains(url))
    }
}
