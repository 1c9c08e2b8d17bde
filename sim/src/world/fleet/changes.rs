//! Changes of the membership: by a sponsor, by a learner that has rejoined, and by the operator.

use lockstep_core::member::membership::reconfigure::{Change, Checks, Readiness, newcomer};
use lockstep_core::member::membership::{Member, replica};
use lockstep_core::member::raft::Role;
use lockstep_core::member::repair::boot_repair::Input;
use lockstep_core::member::repair::precheck::{self, Condition};
use lockstep_core::member::repair::rejoin::{self, Applicant, Decision, Sponsor, Verdict};
use lockstep_core::ports::clock::Instant;
use lockstep_core::sometimes;

use super::Fleet;
use super::host::{Process, Running, TOKEN, Volume, home};
use crate::fault::change::peer_url;
use crate::fault::operator::Verb;

/// The default of `--max-learners`.
const MAX_LEARNERS: u64 = 1;

/// The request of an applicant, while its sponsor waits for a read or a change.
pub(super) struct Hearing {
    machine: u64,
    applicant: Applicant,
    request: u64,
    change: Option<Change>,
    expires: Instant,
}

/// A `member retain` that has passed its check.
pub(super) struct Retention {
    /// The machine that gets its requests.
    by: u64,
    surplus: Vec<Member>,
}

impl Fleet {
    /// `None` if the machine `at` does not take the request.
    pub(super) fn hear_applicant(&mut self, at: u64, machine: u64, applicant: Applicant) -> Option<()> {
        let is_free_voter =
            |it: &&Running| it.hearing.is_none() && !replica::lacks_vote(it.membership(), it.local.member_id);
        let has_leader = self.reach(machine, at).filter(is_free_voter)?.status().leader != 0;
        let expires = if has_leader { self.expires() } else { self.now };
        let sponsor = self.running_mut(at)?;
        let request = sponsor.member.read(expires)?;
        sponsor.hearing = Some(Hearing { machine, applicant, request, change: None, expires });
        Some(())
    }

    /// A request of this member has ended, which may be that of its hearing.
    pub(super) fn continue_hearing(&mut self, at: u64, request: u64, is_ok: bool) -> Option<()> {
        let hearing = self.running_mut(at)?.hearing.take_if(|hearing| hearing.request == request)?;
        let change = match self.decide(at, &hearing, is_ok) {
            Ok(Decision::Change(change)) => change,
            Ok(Decision::Say(verdict)) => return self.end_hearing(at, &hearing, Ok(verdict)),
            Err(why) => return self.end_hearing(at, &hearing, Err(why)),
        };
        let request = match self.propose(at, &change, hearing.applicant.is_replica) {
            Ok(request) => request,
            Err(why) => return self.end_hearing(at, &hearing, Err(why)),
        };
        // One member of two is no minority, and that is how clusters grow.
        let homes = Vec::from_iter(self.running(at)?.membership().members().map(home));
        let (host, is_spare) = (&self.hosts[&hearing.machine], hearing.machine > self.knobs.members);
        let shared = host.named.iter().filter(|named| homes.contains(named)).count();
        let is_outsider = is_spare && !host.joins && shared == 1 && homes.len().min(host.named.len()) > 2;
        self.judge(at, |ledger, truth| ledger.sponsors(truth, &change, is_outsider));
        self.running_mut(at)?.hearing =
            Some(Hearing { request, change: Some(change), expires: self.expires(), ..hearing });
        Some(())
    }

    pub(super) fn end_hearing(&mut self, at: u64, hearing: &Hearing, verdict: Result<Verdict, String>) -> Option<()> {
        let Process::Waiting(waiting) = &self.hosts[&hearing.machine].process else { return None };
        let is_same_process = waiting.patient.presence().nonce == hearing.applicant.nonce;
        let input = Input::Verdict(verdict.unwrap_or_else(Verdict::Wait));
        is_same_process.then(|| self.answer_patient(hearing.machine, at, input))
    }

    /// At each tick.
    pub(super) fn pursue_changes(&mut self, at: u64) -> Option<()> {
        if let Some(hearing) = self.running(at)?.hearing.as_ref().filter(|hearing| hearing.expires <= self.now) {
            self.continue_hearing(at, hearing.request, false);
        }
        self.seek_promotion(at);
        self.remove_surplus(at)
    }

    /// `member add`, and the flags that it prints.
    pub(super) fn add(&mut self, at: u64, verb: Verb) -> Result<(), String> {
        let mut running = self.hosts.keys().filter_map(|by| Some((*by, self.reach(at, *by)?)));
        let (by, leader) = running.find(|(_, it)| it.status().role == Role::Leader).ok_or("nobody leads")?;
        let named = leader.membership().members().map(home).chain([at]).collect();
        let member = newcomer(leader.membership(), vec![peer_url(at)], verb != Verb::Add, self.now.0 / 1_000);
        let is_replica = verb == Verb::Replica;
        let replicas = replica::ids(leader.membership()).len() + usize::from(is_replica);
        let max_learners = Some(replica::limit_with(leader.membership(), MAX_LEARNERS, replicas));
        self.propose(by, &Change::Add { member, max_learners }, is_replica)?;
        self.judge(by, |ledger, truth| match ledger.lineage(&truth.past) {
            Some(lineage) if verb == Verb::Standby => _ = lineage.standbys.insert(at),
            _ => ledger.is_reconfigured(truth),
        });
        let host = self.host(at);
        (host.named, host.joins, host.is_enabled, host.is_replica) = (named, true, true, is_replica);
        Ok(())
    }

    /// `member retain`
    pub(super) fn retain(&mut self, kept: &[u64]) -> Result<(), String> {
        let by = kept[0];
        let membership = self.running(by).filter(|it| it.status().leader != 0).ok_or("nobody leads")?.membership();
        let examine = |voter: &Member| {
            let peer = self.reach(by, home(voter)).filter(|peer| peer.local.member_id == voter.id);
            (voter.name.clone(), peer.map_or(Condition::Absent, condition))
        };
        let stays = |member: &&Member| kept.contains(&home(member)) || replica::is_replica(membership, member.id);
        precheck::check(&Vec::from_iter(membership.voters().filter(stays).map(examine)), None)?;
        let mut surplus = Vec::from_iter(membership.members().filter(|member| !stays(member)).cloned());
        surplus.sort_by_key(|member| self.reach(by, home(member)).map(|peer| peer.status().role == Role::Leader));
        self.retention = Some(Retention { by, surplus });
        self.judge(by, |ledger, truth| ledger.is_reconfigured(truth));
        Ok(())
    }

    /// Once they are all removed, their volumes are deleted, as the chart does.
    fn remove_surplus(&mut self, at: u64) -> Option<()> {
        let (retention, membership) =
            (self.retention.as_ref().filter(|it| it.by == at)?, self.running(at)?.membership());
        if let Some(member) = retention.surplus.iter().find(|member| !membership.is_removed(member.id)) {
            return self.propose(at, &Change::Remove { id: member.id }, false).ok().map(drop);
        }
        let surplus = Vec::from_iter(self.retention.take()?.surplus.iter().map(home));
        let (before, after) = (self.readable(|_| true), self.readable(|other| !surplus.contains(&other)));
        self.judge(at, |ledger, truth| ledger.destroys(&truth.past, &before, &after));
        for other in surplus {
            self.kill(other);
            let host = self.host(other);
            (host.is_enabled, host.volume) = (false, Volume::default());
        }
        Some(())
    }

    fn seek_promotion(&mut self, at: u64) -> Option<()> {
        let learner = self.running(at).filter(|running| running.publications.is_none())?;
        let own = learner.membership().member(learner.local.member_id)?;
        sometimes!(learner.is_replica(), "judged: fleet's replica stays a learner");
        let is_replica = rejoin::is_to_be_promoted(learner.local.cluster_id, own).then(|| learner.is_replica())?;
        if is_replica {
            self.judge(at, |ledger, _| ledger.object("automation gives a replica a vote", "asks for its promotion"));
        }
        self.promote(at)
    }

    pub(super) fn promote(&mut self, at: u64) -> Option<()> {
        let (learner, id) = self.running(at).map(|running| (running, running.local.member_id))?;
        let by = *self.homes.get(&learner.status().leader)?;
        let leader = self.reach(at, by).filter(|leader| leader.streams.contains_key(&id))?;
        let is_ready = self.checks(leader).readiness(id, leader.member.progress(id), u64::MAX) == Readiness::Ready;
        self.propose(by, &Change::Promote { id, is_ready }, false).ok().map(drop)
    }

    fn decide(&self, at: u64, hearing: &Hearing, has_quorum: bool) -> Result<Decision, String> {
        let (running, applicant) = (self.running(at).ok_or("it stops")?, &hearing.applicant);
        match &hearing.change {
            Some(change) if has_quorum => running.helper.changed(self.now, applicant, change),
            Some(_) => return Err("its change has failed".to_owned()),
            None => {}
        }
        if !rejoin::owes_addition(hearing.change.as_ref(), applicant, running.membership()) {
            applicant.check_presence(&self.listen(at, hearing.machine))?;
        }
        let own = Some((running.local.member_id, condition(running)));
        let absent = self.checks(running).unhealthy_voters().into_iter().map(|id| (id, Condition::Absent));
        let sponsor = Sponsor {
            local: running.local,
            has_quorum,
            token: TOKEN,
            membership: running.membership(),
            connected: &Vec::from_iter(running.streams.keys().copied()),
            max_learners: MAX_LEARNERS,
            unsound: &Vec::from_iter(absent.chain(own.filter(|(_, condition)| *condition != Condition::Sound))),
            store_bytes: running.view().packed_size_bytes(),
        };
        Ok(running.helper.sponsor(self.now, &sponsor, applicant, self.now.0 / 1_000))
    }

    /// Returns the ID of the request.
    fn propose(&mut self, at: u64, change: &Change, is_replica: bool) -> Result<u64, String> {
        self.checks(self.running(at).ok_or("it stops")?).change(change).map_err(|it| it.error.to_string())?;
        let (is_marked, expires) = (is_replica && matches!(change, Change::Add { .. }), self.expires());
        let mut change = change.to_conf_change();
        if is_marked {
            replica::mark(&mut change);
        }
        self.say(at, format_args!("proposes {:?} {:x}", change.r#type(), change.node_id()));
        Ok(self.running_mut(at).and_then(|it| it.member.propose_conf_change(change, expires)).ok_or("it stops")?)
    }

    fn checks<'a>(&self, running: &'a Running) -> Checks<'a> {
        Checks {
            local: running.local.member_id,
            leader: running.status().leader,
            membership: running.membership(),
            connected_ms: running.streams.iter().map(|(id, it)| (*id, self.now.saturating_since(*it))).collect(),
            strict: self.knobs.strict_reconfig > 0,
        }
    }
}

fn condition(running: &Running) -> Condition {
    if running.view().known_damage() > 0 { Condition::Damaged } else { Condition::Sound }
}
