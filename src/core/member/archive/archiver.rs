//! Decides what a member does for the archive.
//!
//! The leader appends its applied entries, at most once in an interval. It reads them from its write-ahead log, so a
//! bucket that does not answer takes no memory. A follower compares the archive with its own log now and then: to
//! report on it under any leader, and to know which entries it must keep for the day that it leads.
//!
//! The caller calls [`Archiver::poll`] several times in an interval and after each [`Archiver::finished`], runs the
//! jobs, tells the log [`Archiver::needs_log_from`], and proposes [`Archiver::heartbeat`].
//!
//! # Failures and other writers
//!
//! * **A lost response is harmless.** After any error, the leader reads the archive's state again before it writes. If
//!   the name of a part seems taken, the leader reads that part's header.
//! * **Each process tests the bucket** before its first upload: creating `timelines/N` a second time must fail, and a
//!   listing must begin at the requested name.
//! * **A gap is an object.** If the entries after the archive's end have already been released, the leader records the
//!   gap and takes a snapshot. Followers check the archive twice a minute, so that they keep the entries that they
//!   would need as leader.
//! * **A snapshot exists once its last object does.** Retention removes that object first, and only then the parts and
//!   the log, so it can be interrupted at any point.
//! * **Retention frees names that a slow writer could use again.** Such an object would lie before the oldest snapshot,
//!   where no restore looks. After its first object, and then once a minute, a leader checks that its objects are the
//!   end of the log.

use lockstep_proto::etcdserverpb::InternalRaftRequest;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

use super::catalog::Tail;
use super::format::{End, Snapshot, Timeline};
use super::interface::{Checks, Facts, News, Settings, State, heartbeat_request};
use super::jobs::{Done, Job, Member, Outcome, Stop, Task, Work};
use super::read_back::Reading;
use super::survey::Survey;
use super::turns::Turns;
use super::upkeep::Upkeep;
use crate::member::membership::history::History;
use crate::member::moments::{Moment, Moments};
use crate::ports::bucket::Error;
use crate::ports::clock::Instant;

/// The pauses after failures of the log's lane double from the first of these times to the second.
const LOG_RETRY_MS: (u64, u64) = (100, 2_000);
/// All other pauses after failures begin with this time.
const RETRY_MS: u64 = 500;
const NEEDS_KEY: &str = "the archive is encrypted, and this leader uploads nothing in clear text: give every member \
                         --archive-recipient, or use another --archive-url to end the encryption";

pub struct Archiver {
    settings: Settings,
    random: ChaCha8Rng,
    /// For the headers of objects.
    pub(super) history: Option<History>,
    /// The term that this member leads, once it has applied an entry of that term.
    term: Option<u64>,
    /// The timeline with this member's history, as it was last seen.
    known: Option<Tail>,
    /// A snapshot that was completed after the last survey began, which may therefore lack it.
    unlisted: Option<(Timeline, Snapshot)>,
    /// The end of the newest chain, whether or not that chain is intact.
    chain_end: Option<Moment>,
    /// The same, when the chain could last be read.
    readable_end: Option<Moment>,
    /// For a follower: what its last survey has found wrong with the newest snapshot.
    seen_damage: Option<Error>,
    has_seen_clear_text: bool,
    /// The last survey has found an encrypted archive, and this leader has no key.
    needs_key: bool,
    /// When it may give up its leadership for that reason.
    yields: Turns,
    /// When the last survey began, and the last one that has succeeded.
    asked_unix_ms: u64,
    compared_unix_ms: u64,
    /// This process has tested the store.
    has_probed: bool,
    /// The last applied index, and since when there has been neither an entry nor a heartbeat.
    quiet: (u64, Instant),
    next: Next,
    surveyed: Instant,
    append_at: Instant,
    /// Since when this leader has seen an archive that is ahead of it.
    doubts_since: Option<Instant>,
    log: Turns,
    upkeep: Upkeep,
}

/// The next job of the log's lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Survey,
    Begin { number: u64, former: Option<u64> },
    Append,
    Skip,
}

impl Archiver {
    /// `seed` must differ between processes.
    pub fn new(settings: Settings, seed: u64) -> Archiver {
        Archiver {
            settings,
            random: ChaCha8Rng::seed_from_u64(seed),
            history: None,
            term: None,
            known: None,
            unlisted: None,
            chain_end: None,
            readable_end: None,
            seen_damage: None,
            has_seen_clear_text: false,
            needs_key: false,
            yields: Turns::default(),
            asked_unix_ms: 0,
            compared_unix_ms: 0,
            has_probed: false,
            quiet: (0, Instant(0)),
            next: Next::Survey,
            surveyed: Instant(0),
            append_at: Instant(0),
            doubts_since: None,
            log: Turns::default(),
            upkeep: Upkeep::new(settings),
        }
    }

    pub fn with_checks(mut self, checks: Checks) -> Archiver {
        self.upkeep.checks = checks;
        self
    }

    /// Returns the jobs that are due.
    pub fn poll(&mut self, facts: &Facts<'_>) -> Vec<Job> {
        let applied = (facts.view.applied_index(), facts.view.term());
        // A deposed leader may apply entries of its successor before it is told. It must not archive these.
        let term = facts.leads.filter(|term| *term == applied.1);
        if term != self.term {
            (self.term, self.next, self.doubts_since) = (term, Next::Survey, None);
            (self.log.free_at, self.log.retry_ms) = (facts.now, 0);
            self.upkeep.term_changed();
        }
        if applied.0 != self.quiet.0 {
            self.quiet = (applied.0, facts.now);
        }
        let newest = self.known.as_ref().and_then(|known| known.snapshots.last().copied());
        self.upkeep.ages.observe(facts.now, facts.unix_ms, newest, self.settings.retention_ms);
        let background = self.background_work(facts).map(|(task, work)| (Some(task), work));
        let log = self.log.is_free(facts.now).then(|| self.log_work(facts)).flatten().map(|work| (None, work));
        self.log.is_busy |= log.is_some();
        let member = Member { term, applied, keys_id: self.upkeep.checks.keys_id, history: self.history };
        log.into_iter().chain(background).map(|(task, work)| Job { member, task, work }).collect()
    }

    pub fn finished(&mut self, now: Instant, Done { task, term, result }: Done) -> Option<News> {
        let (is_current, survey_ms) = (term == self.term, self.settings.survey_ms);
        let (turns, retry_ms) = match task {
            None if self.term.is_none() => (&mut self.log, (survey_ms / 2, survey_ms / 2)),
            None => (&mut self.log, LOG_RETRY_MS),
            Some(task) => (self.upkeep.turns(task), (RETRY_MS, survey_ms)),
        };
        turns.is_busy = false;
        let is_unsure = matches!(result, Err(Stop::Outdated))
            || task.is_none() && (!is_current || matches!(result, Err(Stop::Failed(_))));
        let news = match result {
            Err(_) if !is_current => None,
            Err(Stop::LogBehind) if term.is_none() => turns.stopped(now, Stop::Outdated, (RETRY_MS, survey_ms / 2)),
            Err(stop) => turns.stopped(now, stop, retry_ms),
            Ok(outcome) => {
                // A bucket that is full, or may not be written, still answers these.
                let is_preparation = matches!(
                    (task, &outcome),
                    (None, Outcome::Surveyed(_) | Outcome::Begun(_) | Outcome::Probed)
                        | (Some(Task::Prune), Outcome::Read(..))
                );
                if !is_preparation {
                    turns.succeeded();
                }
                self.take(now, task, outcome)
            }
        };
        if is_unsure {
            self.next = Next::Survey;
        }
        if task.is_none() && !is_current {
            (self.log.free_at, self.doubts_since) = (now, None);
        }
        if self.upkeep.can_read() {
            self.readable_end = self.chain_end;
        }
        news
    }

    /// Returns an entry to propose, if the cluster has been quiet for too long. Followers wait longer than the leader,
    /// which may have no archive.
    pub fn heartbeat(&mut self, now: Instant) -> Option<InternalRaftRequest> {
        let most_ms = match self.term {
            Some(_) if self.upkeep.needs_entry => RETRY_MS,
            Some(_) => self.settings.survey_ms,
            None => self.settings.survey_ms + self.settings.survey_ms / 2,
        };
        if now.saturating_since(self.quiet.1) < most_ms {
            return None;
        }
        self.quiet.1 = now;
        Some(heartbeat_request())
    }

    /// Appends without a pause from now on, because the member is about to stop.
    pub fn hurry(&mut self) {
        (self.settings.interval_ms, self.append_at) = (0, Instant(0));
    }

    /// Whether the log of the archive has all entries up to `index`.
    pub fn has(&self, index: u64) -> bool {
        self.known.as_ref().is_some_and(|known| known.end.index >= index && known.is_restorable())
    }

    /// Whether waiting for [`Archiver::has`] is pointless.
    pub fn cannot_append(&self) -> bool {
        self.log.error.is_some()
    }

    /// The write-ahead log should keep the entries from this index on.
    pub fn needs_log_from(&self) -> u64 {
        if mutation!(FollowerKeepsNoLog) && self.term.is_none() {
            return u64::MAX;
        }
        self.known.as_ref().map_or(0, |known| known.end.witness.index)
    }

    pub fn state(&self, unix_ms: u64, moments: &Moments) -> State {
        let restorable = self.chain_end.filter(|_| self.damage().is_none());
        let age_ms = |oldest: &Moment| match self.term {
            Some(_) => unix_ms.abs_diff(oldest.unix_ms),
            None => self.compared_unix_ms.saturating_sub(oldest.unix_ms),
        };
        State {
            timeline: self.timeline(),
            restorable,
            lag_ms: Some(moments.after(restorable.map_or(0, |moment| moment.index)).first().map_or(0, age_ms)),
            snapshot_unix_ms: self.known.as_ref().and_then(|known| Some(known.snapshots.last()?.moment.unix_ms)),
            error: self.log.error.clone().or_else(|| self.upkeep.error()).or(self.damage().map(Error::to_string)),
        }
    }

    /// The moment up to which the cluster can be restored. It stands still while the archive cannot be written or read.
    pub fn vouches_for(&self) -> Option<Moment> {
        self.chain_end.and(self.readable_end).filter(|_| self.damage().is_none())
    }

    /// Why the newest chain does not restore.
    pub fn damage(&self) -> Option<&Error> {
        self.upkeep.damage.as_ref().map(|(_, error)| error).or(self.seen_damage.as_ref())
    }

    /// Whether the leader writes in clear text, although the chain is encrypted, or this follower has a key.
    pub fn lacks_encryption(&self) -> bool {
        match (self.term, self.upkeep.checks.keys_id) {
            (Some(_), 0) => self.upkeep.has_other_keys(),
            (None, 1..) => self.has_seen_clear_text,
            _ => false,
        }
    }

    /// Whether this leader should transfer its leadership now, in case another member has the archive's key. The pauses
    /// double, because none may have it.
    pub fn yields(&mut self, now: Instant) -> bool {
        let is_due = self.needs_key && self.term.is_some() && self.yields.is_free(now);
        if is_due {
            self.yields.retry_later(now, (2_000, u64::from(u32::MAX)));
        }
        is_due
    }

    fn timeline(&self) -> Option<u64> {
        self.known.as_ref().map(|known| known.end.timeline.number)
    }

    fn log_work(&mut self, facts: &Facts<'_>) -> Option<Work> {
        let Settings { cluster_id, interval_ms, object_bytes, survey_ms, .. } = self.settings;
        let end = self.known.as_ref().map(|known| known.end);
        let has_news = end.is_none_or(|end| facts.view.applied_index() > end.index);
        let mut survey = |known: &Option<Tail>| {
            self.asked_unix_ms = facts.unix_ms;
            self.unlisted = None;
            Some(Work::Survey { cluster_id, known: known.clone() })
        };
        if self.term.is_none() {
            return survey(&self.known);
        }
        match (self.next, end) {
            (Next::Begin { number, .. }, _) => {
                let timeline = Timeline { number, id: self.random.next_u64(), cluster_id };
                Some(Work::Begin { timeline, moments: facts.moments_after(0) })
            }
            (Next::Append | Next::Skip, Some(end)) if !self.has_probed => Some(Work::Probe { end }),
            (Next::Skip, Some(end)) if has_news => Some(Work::Skip { end, moments: facts.moments_after(end.index) }),
            (Next::Append | Next::Skip, Some(_)) if !has_news => {
                self.log.error = None;
                let is_due = facts.now.saturating_since(self.surveyed) >= survey_ms;
                if is_due { survey(&self.known) } else { None }
            }
            (Next::Append, Some(_)) if facts.now < self.append_at => None,
            (Next::Append, Some(end)) => {
                self.append_at = Instant(facts.now.0.saturating_add(interval_ms));
                Some(Work::Append { end, moments: facts.moments_after(end.index), max_bytes: object_bytes })
            }
            _ => survey(&self.known),
        }
    }

    /// A snapshot waits until the archive has an entry of this term. Its log then begins after all that earlier leaders
    /// can still write, so that retention never frees a name that they could use in a chain.
    fn background_work(&mut self, facts: &Facts<'_>) -> Option<(Task, Work)> {
        let may_write = self.next == Next::Append && self.has_probed;
        let known = self.known.as_ref().filter(|known| may_write && self.term == Some(known.end.term))?;
        let (task, work) = self.upkeep.next(facts, known, &mut self.random)?;
        if task == Task::Snapshot {
            // The log should not be behind the snapshot when that is complete, or it would show as a gap for a moment.
            self.append_at = facts.now;
        }
        Some((task, work))
    }

    fn take(&mut self, now: Instant, task: Option<Task>, outcome: Outcome) -> Option<News> {
        match outcome {
            Outcome::Surveyed(survey) => self.take_survey(now, *survey),
            Outcome::Probed => {
                self.has_probed = true;
                None
            }
            Outcome::Read(reading, amount) => {
                self.upkeep.was_read(now, task?, reading, amount);
                self.seen_damage.take_if(|_| task == Some(Task::ReadBack));
                None
            }
            Outcome::Broken(reading, error) => self.upkeep.found_broken(now, task?, reading, error),
            Outcome::Begun(end) => {
                let former = if let Next::Begin { former, .. } = self.next { former } else { None };
                let abandoned = self.timeline().or(former);
                (self.chain_end, self.upkeep.damage) = (None, None);
                self.known = Some(Tail { end, last_name: end.since, snapshots: Vec::new() });
                (self.next, self.surveyed, self.doubts_since) = (Next::Append, now, None);
                Some(News::Begun { timeline: end.timeline.number, abandoned })
            }
            Outcome::Appended { end, bytes, is_cut } => {
                self.upkeep.log.add(bytes);
                if is_cut && bytes >= self.settings.object_bytes / 2 {
                    self.append_at = now;
                }
                self.extend(now, end);
                Some(News::Appended { bytes })
            }
            Outcome::Skipped(end) => {
                sometimes!("archive began again after a gap");
                let after_revision = self.known.as_ref()?.end.moment.revision;
                self.extend(now, end);
                Some(News::Gap { after_revision })
            }
            Outcome::Snapshot { timeline, snapshot, bytes } => {
                self.upkeep.snapshot_taken(now);
                self.unlisted = Some((timeline, snapshot));
                let known = self.known.as_mut().filter(|known| known.end.timeline == timeline)?;
                add_snapshot(known, snapshot);
                self.chain_end = chain_end(known, self.chain_end);
                Some(News::Snapshot { revision: snapshot.moment.revision, bytes })
            }
            Outcome::Pruned { timeline, expired } => {
                sometimes!("expired snapshots removed from the archive");
                let known = self.known.as_mut().filter(|known| known.end.timeline.number == timeline)?;
                known.snapshots.retain(|snapshot| !expired.snapshots.contains(snapshot));
                Some(News::Pruned { snapshots: expired.snapshots.len() })
            }
        }
    }

    fn take_survey(&mut self, now: Instant, mut survey: Survey) -> Option<News> {
        self.needs_key = survey.needs_key;
        if self.needs_key {
            self.next = Next::Survey;
            return self.log.stopped(now, Stop::Failed(NEEDS_KEY.to_owned()), (RETRY_MS, self.settings.survey_ms));
        }
        if let Some((tail, (timeline, snapshot))) = survey.found.as_mut().zip(self.unlisted.take())
            && tail.end.timeline == timeline
        {
            add_snapshot(tail, snapshot);
        }
        self.has_seen_clear_text = survey.is_clear_text;
        let tail = if self.term.is_some() { survey.found.as_ref() } else { survey.tail() };
        (self.chain_end, self.compared_unix_ms) =
            (tail.and_then(|tail| chain_end(tail, self.chain_end)), self.asked_unix_ms);
        let news = match self.term {
            Some(_) => survey.vanished.zip(tail).and_then(|(snapshot, Tail { end, .. })| {
                let missing = Error::Missing(snapshot.name(end.timeline.number));
                self.upkeep.found_broken(now, Task::ReadBack, Reading::new(end.timeline, snapshot), missing)
            }),
            None => self.follow(now, survey.damage.take()),
        };
        if let Some(tail) = survey.found {
            sometimes!(self.term > Some(tail.end.term), "new leader continued the archive");
            self.next = if survey.is_lost { Next::Skip } else { Next::Append };
            self.has_probed &= !survey.is_unmarked;
            // An end that is not verified must not pass for a verified one in the next survey.
            let end = if survey.is_lost { End { witness: Default::default(), ..tail.end } } else { tail.end };
            (self.known, self.surveyed, self.doubts_since) = (Some(Tail { end, ..tail }), now, None);
        } else if self.term.is_some() {
            // Either this leader is deposed, or its cluster was restored with the same ids.
            self.doubts_since = survey.may_be_deposed.then(|| self.doubts_since.unwrap_or(now));
            let doubts_until = self.doubts_since.map_or(now, |since| Instant(since.0 + self.settings.doubt_ms));
            if now < doubts_until {
                sometimes!("leader found the archive ahead of its log");
                (self.next, self.log.free_at) = (Next::Survey, doubts_until);
            } else {
                // A timeline that has vanished may have got further objects from this member.
                let unused = self.timeline().map_or(0, |number| number + 1);
                self.next = Next::Begin { number: survey.next_number.max(unused), former: survey.former };
            }
        }
        news
    }

    /// A follower has compared the archive with its log. It looks again soon if nothing can be restored.
    fn follow(&mut self, now: Instant, damage: Option<Error>) -> Option<News> {
        let (is_new, pause_ms) = (self.damage().is_none(), self.settings.survey_ms / 2);
        (self.seen_damage, self.upkeep.damage, self.log.error) = (damage, None, None);
        if self.chain_end.is_some() && self.seen_damage.is_none() {
            (self.log.free_at, self.log.retry_ms) = (Instant(now.0 + pause_ms), 0);
        } else {
            self.log.retry_later(now, (RETRY_MS, pause_ms));
        }
        self.seen_damage.as_ref().map(|damage| News::Failed { error: damage.to_string(), is_new })
    }

    /// An object was added to the log. It belongs to the chain unless another writer had passed its name, and has
    /// pruned it since. An earlier leader can do so only until this term's first object, and a copy of this cluster
    /// needs more time than lies between two surveys.
    fn extend(&mut self, now: Instant, end: End) {
        let Some(known) = &mut self.known else { return };
        let is_sure =
            self.term == Some(known.end.term) && now.saturating_since(self.surveyed) < self.settings.survey_ms;
        (known.last_name, known.end) = (known.end.index + 1, end);
        self.chain_end = chain_end(known, self.chain_end);
        self.next = if is_sure { Next::Append } else { Next::Survey };
    }
}

fn add_snapshot(tail: &mut Tail, snapshot: Snapshot) {
    if tail.snapshots.last().is_none_or(|newest| newest.moment.index < snapshot.moment.index) {
        tail.snapshots.push(snapshot);
    }
}

/// After a gap, the chain ends where it did `before`, until the next snapshot is complete.
fn chain_end(tail: &Tail, before: Option<Moment>) -> Option<Moment> {
    if tail.is_restorable() { Some(tail.newest_moment()) } else { before.filter(|_| !tail.snapshots.is_empty()) }
}
