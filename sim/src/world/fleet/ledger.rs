//! The checker `operators`: automation destroys no last copy of an acknowledged write, undoes no restore, and starts no
//! second cluster.
//!
//! It never reads the identities that members keep. It knows the true history of each volume, its *lineage*, from what
//! the operator did, and from whose entries the volume has taken.
//!
//! These are its rules, with those of `outcome.rs`. The usual checkers judge what happens within one history.
//!
//! * No member follows, fetches from, or gives up its files for another history.
//! * Only a forced cluster stops others. It stops those that reach it, and they stay out.
//! * No last sound copy of an acknowledged write is put aside or deleted, and no member serves without such a write.
//! * A restored history begins with the keys, leases and users of its snapshot, and skips none of its revisions. Like a
//!   forced one, it writes above all earlier revisions.
//! * No empty member starts a cluster beside data that it could know of, or joins by mistake.
//! * Neither a clone beside its original starts, nor a cluster by a force that is left over or beside a majority.
//! * A forced cluster has the acknowledged writes of all peers that answer.
//! * Of two members that were forced out of one history, are still alone, and reach each other, only one goes on.
//! * `cluster recover` is refused if and only if a majority of the voters runs, unless members wait or differ.
//! * A known old copy does not vote, unless others are old copies, too.
//! * A rejoining voter is not ready as a learner, and its old files leave it space. A replica is not promoted.
//! * 20 s after the last act, each sound majority of one history serves writes and reads, and so do its replicas.
//!   Each possible repair is complete, and each member that serves has the data of its leader.
//! * In the end, some member serves, and each acknowledged write is served.
//!
//! If a member votes with less than it once had, its history has an *amnesia*, until all members agree again. The rules
//! then object as ever, and name the amnesia as a circumstance. [`crate::limits`] decides what that excuses.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::membership::{Member, Membership, replica};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error, RangeOptions, Read};
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;

use crate::check::StoreContents;
use crate::limits::{Circumstance, LOST};
use crate::world::site::{Failure, Site};
use crate::world::state::history::JudgedAs;
use crate::world::state::naming::home;

pub(super) const KEY_PREFIX: &str = "write/";
pub(super) const KEYS_END: &str = "write0";
const REMOVES: &str = "another history removes a member";
pub(super) const USED_TWICE: &str = "a revision is used twice";
pub(super) const UNDONE: &str = "a restore is undone";

/// The numbers of writes.
pub(super) type Writes = BTreeSet<u64>;

/// The content of a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Saved {
    pub writes: Writes,
    pub contents: Rc<StoreContents>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Past {
    #[default]
    Empty,
    /// It has this content from a snapshot, and has not committed a request since.
    Restored(Saved),
    /// The index of its lineage.
    Of(usize),
}

/// What the checker knows about a volume.
#[derive(Clone, Default)]
pub(super) struct Truth {
    pub past: Past,
    pub member_id: u64,
    /// `None` until its first boot.
    pub judged_as: Option<JudgedAs>,
    pub writes: Writes,
    /// The other machines in its last list of members.
    pub peers: Vec<u64>,
    /// Its member has run with `--force-new-cluster` beside another voter, and has not been started without it since.
    /// One of two voters loses no write by a force, so only the rule about majorities holds for it.
    pub has_spent_force: bool,
    /// The machines that its last force has removed.
    pub left: Vec<u64>,
    /// With either of these it may not boot.
    pub lacks_log: bool,
    pub lacks_store: bool,
    pub lacks_values: bool,
    /// It is an image, and has not caught up since.
    pub is_rolled_back: bool,
    /// It has voted or campaigned, which makes an empty volume look like one with data.
    pub has_voted: bool,
    /// After that, it was stopped because its member ran before.
    pub is_refused: bool,
    /// A leader has shown its member that it lacks entries.
    pub is_shown_old: bool,
    /// Those in which its member has dropped the marker of an old copy.
    pub unmarked_in: Vec<Circumstance>,
    /// A leader has shown its member that the others have lost its entries. It waits for the operator.
    pub is_diverged: bool,
    /// A cluster that was forced out of its history has stopped its member.
    pub is_left_out: bool,
    /// It is a copy of the volume of this machine.
    pub original: Option<u64>,
    /// Its member has begun to give up its files for a sponsor with this past, and whether it keeps them aside.
    pub yields_to: Option<(Past, bool)>,
    /// Files were put aside on a small disk.
    pub is_crowded: bool,
    /// A machine with data, of which this one could have known when it bootstrapped.
    pub witness: Option<u64>,
}

#[derive(Default)]
pub(super) struct Lineage {
    /// Empty, or restored.
    pub beginning: Past,
    /// The first request that it has committed; empty if it was forced.
    first: Vec<u8>,
    /// The lineage that it descends from by force, or else its own index.
    root: usize,
    /// The history that it was forced out of.
    pub former: Past,
    /// If it was restored or forced: the highest revision that any client had seen before. Otherwise 0.
    pub floor: i64,
    /// Each write, with the number of those that were acknowledged before it.
    pub acknowledged: BTreeMap<u64, u64>,
    /// The IDs that have had its entries, and whether each has served clients.
    pub ids: BTreeMap<u64, bool>,
    /// The newest list, and its index in the log.
    pub members: (u64, Vec<Member>),
    pub replicas: Vec<u64>,
    /// The machines whose voter a sponsor has removed.
    pub unseated: BTreeSet<u64>,
    /// The machines that the operator has added as learners, unless a sponsor has removed a voter in spite of them.
    pub standbys: BTreeSet<u64>,
    pub amnesia: Option<Amnesia>,
}

/// A member has voted with less than it once had, and nobody could know: a limit of the fault model.
pub(super) struct Amnesia {
    /// The last such vote.
    pub since: Instant,
    /// That of the first one.
    cause: Circumstance,
    /// The writes that all such members still had.
    kept: Writes,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub lineages: Vec<Lineage>,
    pub acknowledged: u64,
    /// The highest revision that any client has seen.
    pub seen: i64,
    /// The machine that is being judged.
    pub at: u64,
    pub now: Instant,
    pub sent: u64,
    /// The writes that any history has acknowledged.
    pub promised: Writes,
    /// When writes were acknowledged that the usual checkers have not seen.
    pub unjudged: Vec<Instant>,
    objections: Vec<Objection>,
}

struct Objection {
    failure: Failure,
    circumstances: Vec<Circumstance>,
    lost_writes: Vec<u64>,
}

impl Saved {
    pub(super) fn of(view: &View) -> Result<Saved, Error> {
        Ok(Saved { writes: writes_in(view), contents: Rc::new(StoreContents::of(view)?) })
    }
}

impl Truth {
    pub(super) fn is_damaged(&self) -> bool {
        self.lacks_log || self.lacks_store
    }
}

impl Lineage {
    /// Whether each member that has had an amnesia still had this write.
    fn keeps(&self, number: u64) -> bool {
        self.amnesia.as_ref().is_none_or(|amnesia| amnesia.kept.contains(&number))
    }

    fn forget(&mut self, since: Instant, cause: Circumstance, writes: &Writes) {
        let kept = writes.iter().copied().filter(|number| self.keeps(*number)).collect();
        self.amnesia = Some(Amnesia { since, cause: self.amnesia.as_ref().map_or(cause, |first| first.cause), kept });
    }
}

impl Ledger {
    /// Returns the first objection since the last call that no limit excuses.
    pub(super) fn verdict(&mut self, site: &mut Site) -> Result<(), Failure> {
        let mut objections = self.objections.drain(..);
        let unexcused =
            objections.find(|it| !site.limits.excuses(it.failure.place, &it.circumstances, &it.lost_writes));
        unexcused.map_or(Ok(()), |it| Err(it.failure))
    }

    pub(super) fn object(&mut self, place: &'static str, story: &str) {
        self.object_in([], place, story);
    }

    pub(super) fn object_in(
        &mut self,
        circumstances: impl IntoIterator<Item = Circumstance>,
        place: &'static str,
        story: &str,
    ) {
        let failure = Failure { checker: "operators", place, story: format!("machine {} {story}", self.at) };
        self.objections.push(Objection {
            failure,
            circumstances: Vec::from_iter(circumstances),
            lost_writes: Vec::new(),
        });
    }

    /// Objects to the loss of these writes of a history, if there are any. An amnesia is a circumstance only if it has
    /// lost them all.
    pub(super) fn loses(
        &mut self,
        past: &Past,
        mut lost: Vec<u64>,
        others: &[Circumstance],
        place: &'static str,
        deed: &str,
    ) {
        let kept = self.lineage(past).and_then(|lineage| lost.iter().find(|number| lineage.keeps(**number)));
        let Some(named) = kept.or(lost.first()) else { return };
        let circumstances = self.amnesia(past).filter(|_| kept.is_none()).into_iter().chain(others.iter().copied());
        self.object_in(circumstances, place, &format!("{deed} write {named}"));
        lost.retain(|number| self.promised.contains(number));
        self.objections.last_mut().expect("it was just added").lost_writes = lost;
    }

    /// Objects to the acknowledged writes that are not `shown` in the end, when the histories `serving` serve.
    /// `idle` is the circumstance if none does.
    pub(super) fn ends(&mut self, serving: &BTreeSet<usize>, idle: Circumstance, shown: &Writes) {
        let mut counted = shown.clone();
        // The latest history comes first: it has inherited the writes of those that it was forced out of.
        for index in (0..self.lineages.len()).rev() {
            let acknowledged = self.lineages[index].acknowledged.keys().copied();
            let lost = Vec::from_iter(acknowledged.filter(|it| self.promised.contains(it) && counted.insert(*it)));
            let circumstances = match serving {
                _ if serving.contains(&index) => Vec::new(),
                _ if serving.is_empty() => vec![idle],
                others => others.iter().map(|other| self.parting(index, *other)).collect(),
            };
            self.loses(&Past::Of(index), lost, &circumstances, LOST, "and all others end without");
        }
    }

    pub(super) fn boots(&mut self, truth: &mut Truth, member_id: u64, is_forced: bool) {
        (truth.member_id, truth.lacks_log, truth.lacks_store, truth.is_diverged) = (member_id, false, false, false);
        truth.yields_to = None;
        if std::mem::take(&mut truth.is_left_out) && !is_forced {
            self.object("a member that was left out returns", "starts although a recovered cluster has stopped it");
        }
        // An image may bring back a flag that was spent since. A sole member that is forced again keeps its history.
        let was_forced = self.lineage(&truth.past).is_some_and(|lineage| lineage.first.is_empty());
        let is_restart = was_forced && truth.peers.is_empty() && truth.is_rolled_back;
        if !is_forced || is_restart || truth.past == Past::Empty {
            return;
        }
        if !truth.peers.is_empty() {
            truth.left = truth.peers.clone();
        }
        let (beginning, index) = (self.beginning(&truth.past).clone(), self.lineages.len());
        let root = self.lineage(&truth.past).map_or(index, |former| former.root);
        // After an amnesia, a leader may have overwritten entries that the volume once had.
        let former = self.lineage(&truth.past);
        let kept = truth.writes.iter().filter(|number| former.as_ref().is_none_or(|former| former.keeps(**number)));
        let acknowledged = kept.map(|number| (*number, 0)).collect();
        self.lineages.push(Lineage {
            beginning,
            root,
            former: truth.past.clone(),
            floor: self.seen,
            acknowledged,
            ..Lineage::default()
        });
        (truth.past, truth.is_rolled_back, truth.is_shown_old) = (Past::Of(index), false, false);
    }

    /// The member drops its marker. `is_shared`: the volume of another machine is rolled back, too.
    pub(super) fn forgets_old_copy(&mut self, truth: &mut Truth, is_shared: bool) {
        truth.unmarked_in.extend(self.amnesia(&truth.past));
        truth.unmarked_in.extend(is_shared.then_some(Circumstance::SeveralRolledBack));
    }

    /// The member stops because its leader has other entries.
    pub(super) fn diverges(&mut self, truth: &mut Truth) {
        truth.is_diverged = true;
        self.object_in(
            self.amnesia(&truth.past),
            "a member has other entries than its leader",
            "stops for that reason",
        );
    }

    /// The member acknowledges more entries than its leader has.
    pub(super) fn outruns(&mut self, truth: &Truth) {
        let circumstances = [self.amnesia(&truth.past), truth.is_rolled_back.then_some(Circumstance::RolledBack)];
        let story = "acknowledges entries that its leader lacks";
        self.object_in(circumstances.into_iter().flatten(), "a member has other entries than its leader", story);
    }

    pub(super) fn votes(&mut self, truth: &mut Truth) {
        truth.has_voted = true;
        if std::mem::take(&mut truth.is_shown_old) {
            let story = "was told by a leader that it lacks entries which it acknowledged";
            self.object_in(truth.unmarked_in.drain(..), "a known old copy votes", story);
        }
        let now = self.now;
        if let Some(lineage) = self.lineage(&truth.past).filter(|_| truth.is_rolled_back) {
            lineage.forget(now, Circumstance::RolledBack, &truth.writes);
        }
    }

    /// A leader has committed this request.
    pub(super) fn commits(&mut self, truth: &mut Truth, request: &[u8], witness: Option<u64>) {
        // A single voter needs no message for its election.
        self.votes(truth);
        if let Past::Of(_) = truth.past {
            return;
        }
        let index = self.lineages.iter().position(|it| it.first == request).unwrap_or(self.lineages.len());
        if index == self.lineages.len() {
            if let Some(witness) = witness.filter(|_| truth.past == Past::Empty) {
                self.object(
                    "a second cluster",
                    &format!("leads an empty cluster, although machine {witness} has data"),
                );
            }
            let (beginning, first) = (truth.past.clone(), request.to_vec());
            let floor = if beginning == Past::Empty { 0 } else { self.seen };
            self.lineages.push(Lineage { beginning, first, root: index, floor, ..Lineage::default() });
        }
        self.copies(truth, &Past::Of(index));
    }

    /// The member answers the write `number`, which was sent after so many others were acknowledged. Its store has the
    /// writes `shown`, and this revision.
    pub(super) fn acknowledges(
        &mut self,
        truth: &mut Truth,
        (number, after): (u64, u64),
        shown: &Writes,
        revision: i64,
    ) {
        sometimes!("judged: fleet acknowledges a write");
        self.demand_writes(truth, after, shown);
        self.promised.insert(number);
        let before = self.acknowledged;
        (self.acknowledged, truth.is_rolled_back) = (before + 1, false);
        let lineage = self.lineage(&truth.past).expect("it has committed a request");
        lineage.acknowledged.insert(number, before);
        lineage.ids.insert(truth.member_id, true);
        let floor = lineage.floor;
        sometimes!(floor > 0, "judged: fleet's revision after a recovery");
        if revision <= floor {
            let story = format!("writes at {revision}, but clients saw {floor} before its history began");
            self.object(USED_TWICE, &story);
        }
        self.seen = self.seen.max(revision);
    }

    /// Consensus gets a message of a leader that has data, or acknowledges the entries of any leader.
    pub(super) fn follows(&mut self, truth: &Truth, leader: &Past) {
        self.demand_kin(truth, leader, "histories are merged", "follows a leader");
    }

    /// The volume has taken committed data from another one.
    pub(super) fn copies(&mut self, truth: &mut Truth, source: &Past) {
        if matches!(truth.past, Past::Of(_)) || *source == Past::Empty {
            return;
        }
        truth.past = source.clone();
        let now = self.now;
        if let Some(lineage) = self.lineage(source)
            && lineage.ids.insert(truth.member_id, false).is_some()
        {
            let cause = if truth.is_rolled_back { Circumstance::RolledBack } else { Circumstance::TakenForNew };
            lineage.forget(now, cause, &Writes::new());
        }
    }

    /// All members agree again after an amnesia, and have these writes.
    pub(super) fn agrees(&mut self, truth: &Truth, index: u64, membership: &Membership, writes: &Writes) {
        sometimes!("judged: fleet after an amnesia");
        self.demand_writes(truth, u64::MAX, writes);
        let lineage = self.lineage(&truth.past).expect("it has an amnesia");
        lineage.acknowledged.retain(|number, _| writes.contains(number));
        lineage.ids.retain(|id, _| membership.member(*id).is_some() || membership.is_removed(*id));
        (lineage.amnesia, lineage.members.0) = (None, 0);
        lineage.unseated.clear();
        self.lists(truth, index, membership);
    }

    pub(super) fn fetches(&mut self, truth: &mut Truth, helper: &Past) {
        sometimes!("judged: fleet's member fetches a store");
        self.demand_kin(truth, helper, "histories are merged", "takes a store");
        self.copies(truth, helper);
        truth.lacks_values = false;
    }

    /// Log and store are put aside, or deleted.
    pub(super) fn gives_up(&mut self, truth: &mut Truth, sponsor: &Past, elsewhere: &Writes) {
        if truth.past != Past::Empty {
            self.demand_kin(truth, sponsor, "files are given up for another history", "yields to a cluster");
        }
        let truth = std::mem::take(truth);
        self.destroys(&truth.past, &truth.writes, elsewhere);
    }

    pub(super) fn destroys(&mut self, past: &Past, writes: &Writes, elsewhere: &Writes) {
        let Some(lineage) = self.lineage(past) else { return };
        sometimes!("judged: fleet gives up a copy");
        let lost = writes.difference(elsewhere).copied().filter(|it| lineage.acknowledged.contains_key(it)).collect();
        self.loses(past, lost, &[], "a last copy is destroyed", "leaves no sound volume with");
    }

    /// The member's store has these writes now.
    pub(super) fn shows(&mut self, truth: &mut Truth, writes: Writes) {
        if matches!(&truth.past, Past::Restored(saved) if saved.writes != writes) {
            self.object(UNDONE, "has other writes than its snapshot, although no leader has committed one");
        }
        truth.writes.extend(writes);
    }

    /// A skip must spare the last revision of the snapshot, at which clients may go on.
    pub(super) fn keeps_snapshot(&mut self, truth: &Truth, view: &View) {
        let Past::Restored(saved) = self.beginning(&truth.past) else { return };
        let revision = saved.contents.revision;
        if view.skipped().iter().any(|skipped| skipped.start == revision) {
            self.object("a kept revision is skipped", &format!("refuses revision {revision} of its snapshot"));
        }
    }

    /// This volume was forced out of the `former` history. Those that answered have these writes.
    pub(super) fn recovers(&mut self, truth: &Truth, former: &Past, mut answered: Writes) {
        let Some(lineage) = self.lineage(former).filter(|_| truth.past != *former) else { return };
        answered.retain(|number| lineage.acknowledged.contains_key(number) && lineage.keeps(*number));
        let forced = self.lineage(&truth.past).expect("it was forced");
        answered.into_iter().for_each(|number| _ = forced.acknowledged.entry(number).or_insert(0));
    }

    /// `salvage` has made a store with these writes, and reports no loss.
    pub(super) fn salvages(&mut self, truth: &Truth, salvaged: &Writes) {
        if let Past::Of(_) = truth.past {
            sometimes!("judged: fleet salvages a log");
            let lost = truth.writes.difference(salvaged).copied().collect();
            self.loses(&truth.past, lost, &[], "a salvage hides a loss", "is salvaged without");
        }
    }

    /// `salvage` has refused this backup, or reports a loss, although the log has all entries since a restore.
    pub(super) fn doubts(&mut self, truth: &Truth, backup: Saved) {
        let is_origin =
            |lineage: &mut Lineage| !lineage.first.is_empty() && lineage.beginning == Past::Restored(backup);
        if !truth.is_damaged() && !truth.lacks_values && self.lineage(&truth.past).is_some_and(is_origin) {
            self.object("a salvage loses without a cause", "has its whole log, and the snapshot that it began with");
        }
    }

    /// The member stops because a peer calls it removed.
    pub(super) fn is_dismissed(&mut self, truth: &mut Truth, by: &Past) {
        let is_late_restore = matches!(truth.past, Past::Restored(_)) && self.is_left_out(&truth.past, by);
        truth.is_left_out |= is_late_restore || self.succeeds(by, &truth.past);
        sometimes!(truth.is_left_out, "judged: fleet's former member stops");
        let (place, story) = (REMOVES, "stops on the word of a member of another history");
        if is_late_restore {
            self.object_in([Circumstance::RestoredTwice], place, story);
        } else if !self.is_left_out(&truth.past, by) && truth.past != Past::Empty {
            self.demand_kin(truth, by, place, "is removed by a member");
        }
    }

    /// The member stops for another one, because both were forced.
    pub(super) fn yields(&mut self, truth: &mut Truth, rival: &Past) {
        sometimes!("judged: fleet's rivals meet");
        truth.is_left_out = true;
        if !self.is_left_out(&truth.past, rival) {
            self.object(REMOVES, "yields to a cluster that is no rival");
        }
    }

    pub(super) fn publishes(&mut self, truth: &Truth, is_ready_learner: bool) {
        let at = self.at;
        if is_ready_learner && self.lineage(&truth.past).is_some_and(|lineage| lineage.unseated.contains(&at)) {
            self.object("ready before it votes", "was a voter, and reports the end of its start as a learner");
        }
    }

    pub(super) fn exits(&mut self, truth: &Truth, why: &str) {
        if truth.is_crowded && why.contains("disk full") {
            self.object("files that are put aside fill the disk", &format!("exits: {why}"));
        }
    }

    pub(super) fn lists(&mut self, truth: &Truth, index: u64, membership: &Membership) {
        if let Some(lineage) = self.lineage(&truth.past).filter(|it| it.members.0 <= index && !truth.is_rolled_back) {
            (lineage.members, lineage.replicas) =
                ((index, membership.members().cloned().collect()), replica::ids(membership));
        }
    }

    /// `is_outsider`: the applicant's flags are those of another cluster, which name one member of this one by mistake.
    pub(super) fn sponsors(&mut self, truth: &Truth, change: &Change, is_outsider: bool) {
        let Some(Lineage { members: (_, members), unseated, standbys, .. }) = self.lineage(&truth.past) else { return };
        if let Some(voter) = members.iter().find(|member| member.id == change.id() && !member.is_learner) {
            unseated.insert(home(voter));
            standbys.retain(|standby| members.iter().all(|member| home(member) != *standby));
        }
        if is_outsider {
            self.object("an outsider becomes a member", "adds a member whose flags describe another cluster");
        }
    }

    /// The operator changes the members, which may keep a rejoining member out.
    pub(super) fn is_reconfigured(&mut self, truth: &Truth) {
        self.lineage(&truth.past).into_iter().for_each(|lineage| lineage.unseated.clear());
    }

    /// Whether `by` is a forced cluster that must stop a member with this past. An unused restore of its snapshot looks
    /// like a member that was late for its first start.
    pub(super) fn is_left_out(&self, past: &Past, by: &Past) -> bool {
        let Past::Of(index) = by else { return false };
        let forced = Some(&self.lineages[*index]).filter(|lineage| lineage.first.is_empty());
        forced.is_some_and(|forced| match past {
            Past::Of(own) => own != index && self.lineages[*own].root == forced.root,
            unused => *unused == forced.beginning,
        })
    }

    /// Whether `by` was forced out of this history.
    pub(super) fn succeeds(&self, by: &Past, past: &Past) -> bool {
        matches!((by, past), (Past::Of(index), Past::Of(_)) if self.lineages[*index].former == *past)
    }

    /// Whether `later` has run as the member of `earlier`: on an image, or before a restored one had published.
    pub(super) fn continues(&self, later: &Truth, earlier: &Truth) -> bool {
        let is_its_restore = earlier.past != Past::Empty && earlier.past == *self.beginning(&later.past);
        let is_same_member = later.member_id == earlier.member_id && (later.past == earlier.past || is_its_restore);
        is_same_member && matches!(later.past, Past::Of(_))
    }

    /// The cause of the amnesia of this history, if it has one.
    pub(super) fn amnesia(&self, past: &Past) -> Option<Circumstance> {
        let Past::Of(index) = past else { return None };
        self.lineages[*index].amnesia.as_ref().map(|amnesia| amnesia.cause)
    }

    /// The volume must be one that may take data from the other one.
    fn demand_kin(&mut self, truth: &Truth, other: &Past, place: &'static str, deed: &str) {
        match (&truth.past, other) {
            (Past::Of(_), Past::Of(_)) if truth.past == *other => {}
            (Past::Of(_), Past::Of(_)) => self.object(place, &format!("{deed} of another history")),
            (own, Past::Of(index)) if self.lineages[*index].ids.get(&truth.member_id) == Some(&true) => {
                let is_unnoticed = *own == Past::Empty && truth.has_voted && !truth.is_refused;
                let circumstances = [
                    truth.is_rolled_back.then_some(Circumstance::RolledBack),
                    is_unnoticed.then_some(Circumstance::TakenForNew),
                    self.amnesia(other),
                ];
                let story = format!("{deed} under an ID with which it has served before it was emptied or restored");
                self.object_in(circumstances.into_iter().flatten(), "a member takes part twice", &story);
            }
            (Past::Empty, _) => {}
            (own, _) if self.beginning(own) == self.beginning(other) => {}
            (Past::Restored(_), _) if place != REMOVES => {
                self.object(UNDONE, &format!("{deed} from before its restore, or with another snapshot"))
            }
            _ => self.object(place, &format!("{deed} of another history")),
        }
    }

    /// What has made the later one of two histories.
    fn parting(&self, one: usize, other: usize) -> Circumstance {
        let (one, other) = (self.lineages[one].root, self.lineages[other].root);
        match self.lineages[one.max(other)].beginning {
            _ if one == other => Circumstance::Forced,
            Past::Empty => Circumstance::Bootstrapped,
            _ => Circumstance::Restored,
        }
    }

    fn beginning<'a>(&'a self, past: &'a Past) -> &'a Past {
        if let Past::Of(index) = past { &self.lineages[*index].beginning } else { past }
    }

    pub(super) fn lineage(&mut self, past: &Past) -> Option<&mut Lineage> {
        if let Past::Of(index) = past { Some(&mut self.lineages[*index]) } else { None }
    }

    /// The member must show the writes of its snapshot, and the first `after` ones that its history has acknowledged.
    fn demand_writes(&mut self, truth: &Truth, after: u64, shown: &Writes) {
        let lineage = self.lineage(&truth.past).expect("it has committed a request");
        let earlier = lineage.acknowledged.iter().filter(|(_, nth)| **nth < after).map(|(number, _)| *number);
        let lost = earlier.filter(|number| !shown.contains(number)).collect();
        if let Past::Restored(saved) = &lineage.beginning {
            sometimes!("judged: fleet serves restored writes");
            if let Some(lost) = saved.writes.difference(shown).next().copied() {
                self.object(LOST, &format!("serves without write {lost} of its snapshot"));
            }
        }
        self.loses(&truth.past, lost, &[], LOST, "serves without");
    }
}

pub(super) fn writes_in(view: &View) -> Writes {
    writes_up_to(view, i64::MAX)
}

pub(super) fn writes_up_to(view: &View, revision: i64) -> Writes {
    let found = view.heads(KEY_PREFIX.as_bytes(), KEYS_END.as_bytes(), RangeOptions::default());
    let found = found.expect("only values are damaged");
    let kvs = found.kvs.iter().filter(|kv| kv.mod_revision <= revision);
    kvs.flat_map(|kv| String::from_utf8_lossy(&kv.key[KEY_PREFIX.len()..]).parse()).collect()
}
