//! Checks that the cluster makes progress within a time limit. In the liveness phase of a run, only some of the
//! members, called the core, are healthy and connected. The other members stay down or cut off, possibly in one
//! direction only. Every client must complete a write in this phase. After all faults have ended, all members must
//! reach the same state.
//!
//! The liveness phase follows TigerBeetle's liveness mode. An example of a violation is Cloudflare's incident of
//! 2020-11-02: one member could not reach the leader, and its elections blocked writes until the switch recovered six
//! minutes later.
//!
//! If there is no progress, the objection lists the unanswered operations, and says for each member of the core
//! what it waits for. This is derived from the member's last step, its synced log and its view. The checker sees
//! states, not messages: a lost message shows as a member with an old state.
//!
//! A client that only reads must get an answer to one linearizable read. A member also violates the check if it
//! receives several linearizable reads in the second half of the phase and answers none of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;

use lockstep_core::member::raft::{Role, Status};

use super::voters::Newest;
use super::{Checker, Objection, PerMember, Seen, object};
use crate::history::{Operation, Outcome};
use crate::knobs::Knobs;
use crate::notation;

/// A member has stalled if at least this many of its linearizable reads have timed out, and none was answered.
const READS_GIVEN_UP: u64 = 3;

#[derive(Debug)]
pub struct Progress {
    cluster: Newest,
    bound_us: u64,
    has_pre_vote: bool,
    /// False if messages may be so late that clients give up on a member that works.
    judges_reads: bool,
    core: Option<Core>,
    of: PerMember<Member>,
    open: BTreeMap<u64, Open>,
    at_rest: Vec<(Status, u64)>,
}

/// The liveness phase, in which `members` must make progress without the other members.
#[derive(Debug)]
struct Core {
    since_us: u64,
    members: Vec<u64>,
    /// The clients that have not completed a write yet.
    waiting: BTreeMap<u64, Wants>,
    /// The outcomes of linearizable reads, by the member that received them.
    reads: BTreeMap<u64, Reads>,
}

/// The outcomes of the linearizable reads that were sent to a member in the second half of the liveness phase.
#[derive(Clone, Copy, Debug, Default)]
struct Reads {
    answered: u64,
    given_up: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Wants {
    asked_write: bool,
    read: bool,
}

/// The last known state of a member.
#[derive(Debug, Default)]
struct Member {
    is_up: bool,
    since_us: u64,
    status: Status,
    term_since_us: u64,
    /// A candidate waits for votes twice as long as the sync of its own vote has taken.
    awaits_votes_until_us: u64,
    /// For each `Persist` that is not synced yet, its number, and the log's last index after it.
    unsynced: VecDeque<(u64, u64)>,
    told_last: u64,
    durable_last: u64,
    applied: u64,
}

#[derive(Debug)]
struct Open {
    since_us: u64,
    client: u64,
    member: u64,
    operation: Operation,
}

impl Progress {
    pub fn new(members: u64, bound_ms: u64) -> Progress {
        Progress {
            cluster: Newest::initial(members),
            bound_us: bound_ms * 1_000,
            has_pre_vote: true,
            judges_reads: true,
            core: None,
            of: PerMember::default(),
            open: BTreeMap::new(),
            at_rest: Vec::new(),
        }
    }

    pub(super) fn with_knobs(self, knobs: &Knobs) -> Progress {
        let judges_reads = knobs.request_timeout_ms * 1_000 > knobs.latest_message_us();
        Progress { has_pre_vote: knobs.pre_vote > 0, judges_reads, ..self }
    }

    fn watch(&mut self, now_us: u64, seen: &Seen) {
        match seen {
            Seen::Booted { member, first, log, view, .. } => {
                let last = log.last().map_or(first - 1, |entry| entry.index());
                let applied = view.applied_index();
                let (told_last, durable_last) = (last, last);
                let booted =
                    Member { is_up: true, since_us: now_us, told_last, durable_last, applied, ..Member::default() };
                *self.of.of(*member) = booted;
            }
            Seen::Ended { member } => {
                let this = self.of.of(*member);
                (this.is_up, this.since_us) = (false, now_us);
            }
            Seen::Stepped { status, .. } => {
                let this = self.of.of(status.id);
                if status.term != this.status.term {
                    this.term_since_us = now_us;
                }
                if status.role != Role::Candidate {
                    this.awaits_votes_until_us = this.awaits_votes_until_us.min(now_us);
                }
                this.status = **status;
            }
            Seen::Persist { member, persist } => {
                let this = self.of.of(*member);
                let restarted = persist.snapshot.map_or(this.told_last, |mark| mark.index);
                this.told_last = persist.entries.last().map_or(restarted, |entry| entry.index());
                this.unsynced.push_back((persist.number, this.told_last));
            }
            Seen::Synced { member, number } => {
                let this = self.of.of(*member);
                let is_old = self.core.as_ref().is_none_or(|core| this.term_since_us < core.since_us);
                if this.status.role == Role::Candidate && is_old {
                    this.awaits_votes_until_us = now_us + 2 * (now_us - this.term_since_us);
                }
                while let Some((_, last)) = this.unsynced.pop_front_if(|persist| persist.0 <= *number) {
                    this.durable_last = last;
                }
            }
            Seen::Published { member, view } => self.of.of(*member).applied = view.applied_index(),
            _ => {}
        }
    }

    fn asked(&mut self, now_us: u64, number: u64, client: u64, member: u64, operation: &Operation) {
        self.open.insert(number, Open { since_us: now_us, client, member, operation: operation.clone() });
        if let Some(wants) = self.core.as_mut().and_then(|core| core.waiting.get_mut(&client)) {
            wants.asked_write |= !operation.is_read() && operation.shows_progress();
        }
    }

    fn answered(&mut self, number: u64, client: u64, operation: &Operation, outcome: &Outcome) {
        let open = self.open.remove(&number);
        let Some(core) = &mut self.core else { return };
        let late_us = core.since_us + self.bound_us / 2;
        if let Some(open) = open.filter(|open| open.since_us >= late_us)
            && operation.is_read()
            && !operation.is_serializable()
        {
            let reads = core.reads.entry(open.member).or_default();
            reads.answered += u64::from(matches!(outcome, Outcome::Read { .. }));
            reads.given_up += u64::from(matches!(outcome, Outcome::Unknown { .. }));
        }
        let waiting = &mut core.waiting;
        match outcome {
            Outcome::Done { .. } => drop(waiting.remove(&client)),
            Outcome::Answer { revision: 1.., .. } => drop(waiting.remove(&client)),
            Outcome::Read { .. } if !operation.is_serializable() => {
                if let Some(wants) = waiting.get_mut(&client) {
                    wants.read = true;
                }
            }
            _ => {}
        }
    }

    fn judge(&mut self, now_us: u64) -> Result<(), Objection> {
        let Some(core) = self.core.take() else { return Ok(()) };
        let is_stuck = |wants: &Wants| wants.asked_write || !wants.read;
        let stuck: Vec<u64> = core.waiting.iter().filter(|(_, w)| is_stuck(w)).map(|(client, _)| *client).collect();
        // Without pre-vote, members with short logs can spoil any number of elections.
        let is_late = |id: &u64| self.of.of(*id).term_since_us > core.since_us + self.bound_us / 3;
        if self.bound_us == 0 || (!self.has_pre_vote && core.members.iter().any(is_late)) {
            return Ok(());
        }
        // A known limit (docs/internals/fault-model.md): the wait after a slow sync of the safety phase goes on.
        let has_waited = |id: &u64| self.of.of(*id).awaits_votes_until_us > core.since_us + self.bound_us / 2;
        if core.members.iter().any(has_waited) {
            return Ok(());
        }
        let is_stalled = |(_, reads): &(&u64, &Reads)| reads.answered == 0 && reads.given_up >= READS_GIVEN_UP;
        if stuck.is_empty()
            && self.judges_reads
            && let Some((member, reads)) = core.reads.iter().find(is_stalled)
        {
            let mut story = format!(
                "member {member} is one of {:?}, left to themselves, and none of {} linearizable reads that it \
                 received in the second half of the liveness phase was answered",
                core.members, reads.given_up
            );
            self.who_waits(&mut story, &core.members, now_us);
            return object("no reads", story);
        }
        if stuck.is_empty() {
            return Ok(());
        }
        let mut story = format!(
            "{} ms after members {:?} were left to themselves, clients {stuck:?} have not completed a write",
            (now_us - core.since_us) / 1_000,
            core.members
        );
        for client in stuck {
            let mut open = self.open.iter().filter(|(_, open)| open.client == client).peekable();
            if open.peek().is_none() {
                line(
                    &mut story,
                    format_args!("client {client} waits for nothing: all it asked for was answered or has timed out"),
                );
            }
            for (number, Open { since_us, member, operation, .. }) in open {
                let waited_ms = (now_us - since_us) / 1_000;
                line(
                    &mut story,
                    format_args!(
                        "client {client} waits for operation {number} ({operation}) at member {member}, {waited_ms} ms"
                    ),
                );
            }
        }
        self.who_waits(&mut story, &core.members, now_us);
        object("no progress", story)
    }

    /// Describes each of these members, and what the member waits for.
    fn who_waits(&self, story: &mut String, members: &[u64], now_us: u64) {
        let of = |id: &u64| self.of.0.get(*id as usize);
        let up: Vec<&Member> = members.iter().filter_map(of).filter(|member| member.is_up).collect();
        for id in members {
            match of(id) {
                Some(member) if member.is_up => line(story, format_args!("{}", notation::status(&member.status))),
                Some(member) => {
                    let down_ms = now_us.saturating_sub(member.since_us) / 1_000;
                    line(story, format_args!("member {id}: down for {down_ms} ms"));
                }
                None => line(story, format_args!("member {id}: never started")),
            }
        }
        let leaders = up.iter().map(|member| &member.status).filter(|status| status.role == Role::Leader);
        let leader = leaders.max_by_key(|status| status.term);
        match leader {
            Some(leader) => self.leader_waits(story, leader, &up),
            None => line(story, format_args!("there is no leader")),
        }
        for member in up {
            self.member_waits(story, member, leader, members);
        }
    }

    fn leader_waits(&self, story: &mut String, leader: &Status, up: &[&Member]) {
        let Status { id, term, commit, last_index: last, .. } = leader;
        if commit == last {
            return line(
                story,
                format_args!("leader {id} of term {term}: everything it has is committed, up to {last}"),
            );
        }
        let lacking: Vec<String> = up
            .iter()
            .filter(|member| member.status.term != *term || member.durable_last <= *commit)
            .map(|member| {
                let Status { id, term, .. } = member.status;
                format!("{id} (in term {term}, log synced up to {})", member.durable_last)
            })
            .collect();
        let voters = self.cluster.voters.len();
        let needs = voters / 2 + 1;
        line(
            story,
            format_args!(
                "leader {id} of term {term}: commit {commit} behind last {last}: needs {needs} of {voters} members, \
                 waits for acks of {}",
                if lacking.is_empty() { "members that have the entries".to_owned() } else { lacking.join(", ") }
            ),
        );
    }

    fn member_waits(&self, story: &mut String, member: &Member, leader: Option<&Status>, core: &[u64]) {
        let Status { id, term, role, commit, leader: follows, .. } = member.status;
        let voters = || {
            let others = core.iter().filter(|other| **other != id).filter_map(|other| self.of.0.get(*other as usize));
            let votes = others.map(|other| {
                let Status { id, term, vote, leader, .. } = other.status;
                format!("{id} (in term {term}, voted for {vote}, follows {leader})")
            });
            votes.collect::<Vec<_>>().join(", ")
        };
        match role {
            Role::Candidate => {
                line(story, format_args!("member {id}: candidate of term {term}, no majority of votes: {}", voters()));
            }
            Role::PreCandidate => {
                let next = term + 1;
                line(story, format_args!("member {id}: no majority of pre-votes for term {next}: {}", voters()));
            }
            Role::Follower if follows == 0 => {
                line(story, format_args!("member {id}: knows no leader in term {term}, and does not campaign"));
            }
            Role::Follower if leader.is_none_or(|leader| leader.id != follows) => {
                let whom = if core.contains(&follows) { "which does not lead" } else { "which is not of the core" };
                line(story, format_args!("member {id}: follows {follows} in term {term}, {whom}"));
            }
            Role::Follower | Role::Leader => {}
        }
        if member.applied < commit {
            line(story, format_args!("member {id}: has applied {} of {commit} committed entries", member.applied));
        }
        if let Some((number, _)) = member.unsynced.front() {
            let count = member.unsynced.len();
            line(story, format_args!("member {id}: {count} persists wait to be synced, from #{number} on"));
        }
    }

    fn at_rest(&mut self, now_us: u64, status: &Status, applied: u64) -> Result<(), Objection> {
        self.at_rest.push((*status, applied));
        let (first, first_applied) = self.at_rest[0];
        let is_same = (first.commit, first.applied, first_applied) == (status.commit, status.applied, applied);
        if is_same && status.commit == applied {
            return Ok(());
        }
        let ids: Vec<u64> = self.cluster.present().collect();
        let mut story = format!(
            "all faults have ended, but member {} ends with commit {} and view {applied}, member {} with commit {} and \
             view {first_applied}",
            status.id, status.commit, first.id, first.commit
        );
        self.who_waits(&mut story, &ids, now_us);
        object("members end differently", story)
    }

    fn over(&self) -> Result<(), Objection> {
        let shown: BTreeSet<u64> = self.at_rest.iter().map(|(status, _)| status.id).collect();
        match self.cluster.present().find(|id| !shown.contains(id)) {
            Some(id) if !shown.is_empty() => {
                object("member missing at the end", format!("all faults have ended, but member {id} does not run"))
            }
            _ => Ok(()),
        }
    }
}

impl Checker for Progress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn see(&mut self, now_us: u64, seen: &Seen) -> Result<(), Objection> {
        if self.core.as_ref().is_some_and(|core| now_us > core.since_us + self.bound_us) {
            self.judge(now_us)?;
        }
        self.watch(now_us, seen);
        self.cluster.see(seen);
        match seen {
            Seen::Asked { number, client, member, operation } => {
                self.asked(now_us, *number, *client, *member, operation);
            }
            Seen::Answered { number, client, operation, outcome, .. } => {
                self.answered(*number, *client, operation, outcome);
            }
            Seen::Core { members, clients } => {
                let mut waiting: BTreeMap<u64, Wants> = clients.iter().map(|id| (*id, Wants::default())).collect();
                for open in
                    self.open.values().filter(|open| !open.operation.is_read() && open.operation.shows_progress())
                {
                    if let Some(wants) = waiting.get_mut(&open.client) {
                        wants.asked_write = true;
                    }
                }
                self.core = Some(Core { since_us: now_us, members: members.to_vec(), waiting, reads: BTreeMap::new() });
            }
            Seen::Healed => return self.judge(now_us),
            Seen::AtRest { status, view } => return self.at_rest(now_us, status, view.applied_index()),
            Seen::Over => return self.over(),
            _ => {}
        }
        Ok(())
    }
}

fn line(story: &mut String, what: std::fmt::Arguments<'_>) {
    write!(story, "\n  {what}").expect("a string takes everything");
}
