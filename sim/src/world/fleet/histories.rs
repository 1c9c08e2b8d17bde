//! Gives each history its own set of the usual checkers, and decides which set sees a process.
//!
//! The checkers of Raft must see a process from its boot on, before it is known which cluster it will join. So a
//! volume is attributed at its first boot, by its cluster ID and by the data that it begins with, and keeps that
//! history. A restore, a force and a rollback of several disks to one moment each begin a new one.
//!
//! The attribution is wrong if a member then counts on one of another history, as after a vote of a rolled-back disk.
//! A member that has no data yet just leaves its checkers. Otherwise they end, because the premises of Raft are gone.
//! The [ledger](super::ledger) goes on in either case. As soon as the members have no amnesia, and are idle with the
//! same data, their history gets new checkers: those that need not have seen the boots.

use lockstep_core::member::membership::{Member, Membership};
use lockstep_core::member::raft::{Role, Status};
use lockstep_core::mvcc::read::Read;
use lockstep_core::mvcc::{Bucket, View};
use lockstep_core::sometimes;
use lockstep_proto::raftpb::Message;
use lockstep_proto::raftpb::MessageType::{MsgApp, MsgAppResp, MsgHeartbeat, MsgProp, MsgSnap, MsgVoteResp};

use super::Scene;
use super::ledger::{Past, UNDONE};
use super::origin::{FirstData, HistoryOrigin};
use crate::check::{self, Seen, StoreContents};
use crate::health::Condition;
use crate::knobs::Knobs;
use crate::words::print_time;
use crate::world::Simulation;
use crate::world::site::Failure;
use crate::world::state::history::{HistoryCheckers, JudgedAs};
use crate::world::state::naming::home;

/// These know a cluster only by its phases and its numbered members. The ledger says who must serve and heal.
const WITHOUT_OPERATOR: [&str; 4] = ["progress", "healing", "times", "v2"];

/// These can begin while the members run.
const BEGIN_LATE: &str = "at-most-once applied-hash hash-kv rights stale-reads linearizability \
                          invariant-sum watches leases locks model availability";

impl Scene<'_> {
    /// A process has booted.
    pub(super) fn attribute(&mut self, at: u64, is_forced: bool) -> Option<()> {
        let (running, volume) = (self.running(at)?, &self.hosts[&at].volume);
        let (local, view, truth) = (running.local, running.view(), &volume.truth);
        if !is_forced && truth.judged_as.is_some_and(|it| it.member == local.member_id) {
            return None;
        }
        let data = match &truth.past {
            _ if is_forced => FirstData::Forced,
            past @ Past::Of(_) if truth.is_rolled_back && truth.original.is_none() => {
                FirstData::Images(volume.imaged_ms, past.clone())
            }
            past @ (Past::Empty | Past::Restored(_)) if !truth.is_rolled_back => FirstData::Unused(past.clone()),
            _ => FirstData::Unknown,
        };
        let found =
            self.origins.iter().rposition(|it| it.cluster_id == local.cluster_id && it.admits(local.member_id, &data));
        let history = found.unwrap_or_else(|| self.add_history(local.cluster_id));
        self.origins[history].taken.insert(local.member_id);
        self.judge(at, |_, truth| truth.judged_as = Some(JudgedAs { history, member: local.member_id }));
        let is_begun = match data {
            FirstData::Unused(Past::Empty) => Some(()),
            FirstData::Unknown => None,
            _ if self.origins[history].data == data && found.is_some() => self.show_applied(at, history, &view),
            _ => self.begin_history(at, history, &view),
        };
        if data != FirstData::Unused(Past::Empty) {
            self.origins[history].data = data;
        }
        is_begun.is_none().then(|| self.end_checkers(history))
    }

    /// Gives new checkers to the cluster of this leader, if it has none. `is_asked` tells whether a client waits at a
    /// machine.
    pub(super) fn resume_checkers(&mut self, at: u64, is_asked: impl Fn(u64) -> bool) -> Option<()> {
        let leader =
            self.running(at).filter(|it| it.status().role == Role::Leader && self.site.history_of(at).is_none())?;
        let (past, view, cluster_id) = (&self.hosts[&at].volume.truth.past, leader.view(), leader.local.cluster_id);
        let runs = |member: &&Member| self.running(home(member)).is_some_and(|it| it.local.member_id == member.id);
        let members = Vec::from_iter(leader.membership().members().filter(runs).map(|it| (home(it), it.id)));
        let is_idle = |&(other, _): &(u64, u64)| {
            let (truth, running) = (&self.hosts[&other].volume.truth, self.running(other).expect("it runs"));
            let has_all = [running.status().last_index, running.view().applied_index()] == [view.applied_index(); 2];
            let is_current = truth.past == *past && !truth.is_rolled_back && !self.is_unchecked(other);
            is_current
                && running.serves
                && has_all
                && !is_asked(other)
                && running.view().hash().ok() == view.hash().ok()
        };
        (self.ledger.amnesia(past).is_none() && members.iter().all(is_idle)).then_some(())?;
        StoreContents::of(&view).ok()?;
        let history = self.add_history(cluster_id);
        self.site.histories[history]
            .checkers
            .retain(|checker| BEGIN_LATE.split(' ').any(|name| name == checker.name()));
        self.origins[history].data = FirstData::Unknown;
        for (other, member) in members {
            self.site.history_of(other).into_iter().for_each(|former| self.end_checkers(former));
            self.judge(other, |_, truth| truth.judged_as = Some(JudgedAs { history, member }));
            self.note_history(other);
        }
        match self.begin_history(at, history, &view) {
            Some(()) => self.show_inheritance(at),
            None => self.part_from_history(at),
        }
    }

    /// This member begins to serve.
    pub(super) fn show_inheritance(&mut self, at: u64) -> Option<()> {
        let history = self.site.history_of(at).filter(|it| self.site.histories[*it].awaits_clients)?;
        let Ok(contents) = StoreContents::of(&self.running(at)?.view()) else { return self.part_from_history(at) };
        let checkers = &mut self.site.histories[history];
        (checkers.made, checkers.awaits_clients) = (contents.revision, false);
        let shown = self.site.show_to(history, &Seen::Inherits(&contents));
        let shown = shown.and_then(|()| self.site.show_rows(history, &contents.rows));
        self.site.note(shown);
        Some(())
    }

    /// After a step of consensus, and before the checkers see it.
    pub(super) fn note_leader(&mut self, at: u64, status: Status) -> Option<()> {
        let truth = &self.hosts[&at].volume.truth;
        let origin = &mut self.origins[truth.judged_as.filter(|_| status.role == Role::Leader)?.history];
        let is_stranger = origin.has_committed_request || origin.data != FirstData::Unused(truth.past.clone());
        origin.has_had_leader = true;
        (is_stranger && !matches!(truth.past, Past::Of(_))).then(|| self.part_from_history(at))?
    }

    /// After a step of any stage.
    pub(super) fn note_history(&mut self, at: u64) -> Option<()> {
        let host = self.hosts.get_mut(&at)?;
        host.sent_in = host.volume.truth.judged_as.map(|it| it.history);
        let origin = &mut self.origins[host.sent_in?];
        origin.has_committed_request |= matches!(host.volume.truth.past, Past::Of(_));
        origin.listed.extend(self.site.running(at)?.membership().members().map(|member| member.id));
        Some(())
    }

    /// The consensus of this machine gets a message.
    pub(super) fn note_message(&mut self, at: u64, message: &Message) -> Option<()> {
        let counts = match message.r#type() {
            MsgApp | MsgHeartbeat | MsgSnap => message.term() >= self.running(at)?.status().term,
            MsgAppResp | MsgVoteResp | MsgProp => !message.reject(),
            _ => false,
        };
        counts.then(|| self.relies_on(at, self.hosts[&self.site.home_of(message.from())].sent_in))?
    }

    /// This machine takes data or a vote from a member of that history.
    pub(super) fn relies_on(&mut self, at: u64, history: Option<usize>) -> Option<()> {
        (Some(self.site.history_of(at)?) != history).then(|| self.part_from_history(at))?
    }

    fn part_from_history(&mut self, at: u64) -> Option<()> {
        let mut history = self.site.history_of(at)?;
        if !matches!(self.hosts[&at].volume.truth.past, Past::Of(_)) {
            let shown = self.site.show(&Seen::Ended { member: at });
            self.site.note(shown);
            history = self.add_history(0);
            self.judge(at, |_, truth| truth.judged_as.iter_mut().for_each(|it| it.history = history));
        }
        self.end_checkers(history);
        Some(())
    }

    fn end_checkers(&mut self, history: usize) {
        self.site.say(&format!("the checkers of history {history} end"));
        self.site.histories[history].checkers.clear();
    }

    fn add_history(&mut self, cluster_id: u64) -> usize {
        // No member has its number as its ID.
        let knobs = Knobs { members: 0, spares: self.site.knobs.machines(), ..self.site.knobs.clone() };
        let mut checkers = check::of_run(&knobs);
        // These knobs name members by number.
        let has_favorites = knobs.priorities + knobs.plain_member > 0;
        checkers.retain(|it| !(WITHOUT_OPERATOR.contains(&it.name()) || has_favorites && it.name() == "availability"));
        checkers.append(&mut self.site.plugins);
        self.site.histories.push(HistoryCheckers::new(checkers, true));
        self.origins.push(HistoryOrigin::new(cluster_id));
        self.origins.len() - 1
    }

    /// `None` if the store is damaged, or has an alarm, with which the checkers cannot begin.
    fn begin_history(&mut self, at: u64, history: usize, view: &View) -> Option<()> {
        let (contents, membership) = (&StoreContents::of(view).ok()?, &Membership::load(view).ok()?);
        if let Past::Restored(saved) = &self.hosts[&at].volume.truth.past
            && *saved.contents != *contents
        {
            self.judge(at, |ledger, _| ledger.object(UNDONE, "has other keys, leases or users than its snapshot"));
        }
        view.bucket_scan(Bucket::Alarm).ok()?.is_empty().then_some(())?;
        sometimes!(!contents.leases.is_empty(), "judged: fleet's history begins with leases");
        self.origins[history].initial = membership.members().map(|member| member.id).collect();
        let index = view.applied_index();
        self.site.histories[history].committed = index;
        // A former timeline may lead to this log.
        if !matches!(self.hosts[&at].volume.truth.past, Past::Restored(_)) {
            self.site.histories[history].checkers.retain(|checker| !checker.name().starts_with("archive-"));
        }
        self.say(at, format_args!("begins history {history} at entry {index}, revision {}", view.rev()));
        let shown = self.site.show_to(history, &Seen::Begins { index, membership, contents });
        self.site.note(shown);
        Some(())
    }

    /// A later image may have applied more than the first one. `None` if its log lacks these entries.
    fn show_applied(&mut self, at: u64, history: usize, view: &View) -> Option<()> {
        let (known, mut entries) =
            (self.site.histories[history].committed, self.running(at)?.member.log_entries().ok()?);
        entries.retain(|entry| (known + 1..=view.applied_index()).contains(&entry.index()));
        (entries.len() as u64 == view.applied_index().saturating_sub(known)).then_some(())?;
        let shown = self.site.show_to(history, &Seen::Committed { member: 0, entries: &entries });
        self.site.note(shown);
        Some(())
    }
}

impl Simulation {
    /// Judges the end of a run with an operator. A member is at rest if it serves, and has all of its history.
    pub(in crate::world) fn end_histories(&mut self) -> Result<(), Failure> {
        let mut scene = self.scene();
        scene.check_the_end();
        if let [first, .., last] | [first @ last] = scene.ledger.unjudged[..] {
            let (count, all, [first, last]) = (
                scene.ledger.unjudged.len(),
                scene.ledger.acknowledged,
                [first, last].map(|it| print_time(it.0 * 1_000)),
            );
            let note =
                format!("only the checker `operators` has judged {count} of {all} writes, from {first} to {last}");
            scene.site.counted.notes.push(note);
        }
        self.judge_fleet()?;
        let Simulation { site, clients, watches, .. } = self;
        for at in site.ids() {
            let Some((history, running)) = site.history_of(at).zip(site.running(at)) else { continue };
            let (status, view) = (running.status(), running.view());
            let is_sound = site.endpoints().contains(&at) && site.monitor.shown.of(at) == Condition::Healthy;
            if is_sound && status.leader != 0 && view.applied_index() == site.histories[history].committed {
                sometimes!(history > 0, "judged: fleet's new history is at rest");
                site.show_from(at, &Seen::AtRest { status: &status, view: &view })?;
            } else {
                watches.drop_watch_streams(site, clients, at);
            }
        }
        clients.open_to_the_end(site)?;
        self.archives.show_bucket(site)?;
        site.show(&Seen::Over)
    }
}
