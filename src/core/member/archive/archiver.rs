//! Decides what a member does for the archive.
//!
//! The leader appends its applied entries, at most once in an interval. It reads them from its write-ahead log, so a
//! bucket that does not answer takes no memory. A follower only looks now and then how far the archive is, to know
//! which entries it must keep for the day that it leads.
//!
//! The caller calls [`Archiver::poll`] several times in an interval and after each [`Archiver::finished`], runs the
//! jobs, and tells the log [`Archiver::needs_log_from`].

use std::sync::Arc;

use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

use super::catalog::Tail;
use super::format::{End, Timeline};
use super::jobs::{Done, Job, Lane, Outcome, Stop, Work};
use super::retention;
use crate::member::moments::{Moment, Moments};
use crate::mvcc::View;
use crate::mvcc::read::Read;
use crate::ports::clock::Instant;

/// The pauses after failures of the log's lane double from the first of these times to the second.
const LOG_RETRY_MS: (u64, u64) = (100, 2_000);
/// Those of the other lane begin with this time, and end with [`Settings::survey_ms`].
const BACKGROUND_RETRY_MS: u64 = 500;
/// The pause for a log that does not have the applied entries yet.
const LOG_BEHIND_MS: u64 = 10;
/// A snapshot is due early if the log since the last one is this many times as large as the store.
const LOG_PER_STORE: u64 = 4;

#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub cluster_id: u64,
    /// The least time from one log object to the next, unless the archive is catching up.
    pub interval_ms: u64,
    pub snapshot_interval_ms: u64,
    /// 0 keeps everything.
    pub retention_ms: u64,
    /// The size of a log object and of a part of a snapshot, before compression. One entry may be larger.
    pub object_bytes: u64,
    /// A log that is shorter than this causes no early snapshot.
    pub least_log_bytes: u64,
    /// How often a leader looks at the archive as a whole.
    pub survey_ms: u64,
    /// After this time, a leader has noticed that it was deposed.
    pub doubt_ms: u64,
}

/// The state of the member.
pub struct Facts<'a> {
    pub now: Instant,
    pub unix_ms: u64,
    /// The term that the member leads.
    pub leads: Option<u64>,
    pub view: &'a Arc<View>,
    /// They must include the view's entries.
    pub moments: &'a Moments,
}

/// For metrics and the status page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub timeline: Option<u64>,
    /// The newest moment that is known to be restorable.
    pub restorable: Option<Moment>,
    /// On the leader: the age of the oldest entry that cannot be restored yet.
    pub lag_ms: Option<u64>,
    /// When the newest snapshot's state was reached.
    pub snapshot_unix_ms: Option<u64>,
    /// Why the last job of a lane has failed.
    pub error: Option<String>,
}

/// For the caller's log and counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// `abandoned`: this timeline had the member's history, but has vanished, is damaged, or has another history now.
    Begun {
        timeline: u64,
        abandoned: Option<u64>,
    },
    Appended {
        bytes: u64,
    },
    /// The revisions after this one cannot be restored, up to the next snapshot.
    Gap {
        after_revision: i64,
    },
    Snapshot {
        revision: i64,
        bytes: u64,
    },
    Pruned {
        snapshots: usize,
    },
    /// `is_new`: the job before has not failed in this way.
    Failed {
        error: String,
        is_new: bool,
    },
}

pub struct Archiver {
    settings: Settings,
    random: ChaCha8Rng,
    /// The term that this member leads, once it has applied an entry of that term.
    term: Option<u64>,
    /// The timeline with this member's history, as it was last seen.
    known: Option<Tail>,
    restorable: Option<Moment>,
    next: Next,
    surveyed: Instant,
    append_at: Instant,
    /// Since when this leader has seen an archive that is ahead of it.
    doubts_since: Option<Instant>,
    /// The size of the log that this member has appended since its last snapshot began.
    log_bytes: u64,
    log: Turns,
    background: Turns,
}

/// The next job of the log's lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Survey,
    Begin { number: u64 },
    Append,
    Skip,
}

/// When a lane may run its next job.
#[derive(Debug, Default)]
struct Turns {
    is_busy: bool,
    free_at: Instant,
    retry_ms: u64,
    error: Option<String>,
}

impl Turns {
    fn is_free(&self, now: Instant) -> bool {
        !self.is_busy && now >= self.free_at
    }

    fn retry_later(&mut self, now: Instant, (first_ms, most_ms): (u64, u64)) {
        self.retry_ms = (2 * self.retry_ms).min(most_ms).max(first_ms);
        self.free_at = Instant(now.0 + self.retry_ms);
    }
}

impl Archiver {
    /// `seed` must differ between processes.
    pub fn new(settings: Settings, seed: u64) -> Archiver {
        Archiver {
            settings,
            random: ChaCha8Rng::seed_from_u64(seed),
            term: None,
            known: None,
            restorable: None,
            next: Next::Survey,
            surveyed: Instant(0),
            append_at: Instant(0),
            doubts_since: None,
            log_bytes: 0,
            log: Turns::default(),
            background: Turns::default(),
        }
    }

    /// Returns the jobs that are due.
    pub fn poll(&mut self, facts: &Facts<'_>) -> Vec<Job> {
        let applied = (facts.view.applied_index(), facts.view.term());
        // A deposed leader may apply entries of its successor before it is told. It must not archive these.
        let term = facts.leads.filter(|term| *term == applied.1);
        if term != self.term {
            (self.term, self.next, self.doubts_since) = (term, Next::Survey, None);
            (self.log.free_at, self.log.retry_ms, self.background.error) = (facts.now, 0, None);
        }
        let background = self.background.is_free(facts.now).then(|| self.background_work(facts)).flatten();
        self.background.is_busy |= background.is_some();
        let log = self.log.is_free(facts.now).then(|| self.log_work(facts)).flatten();
        self.log.is_busy |= log.is_some();
        log.into_iter().chain(background).map(|work| Job { term, applied, work }).collect()
    }

    pub fn finished(&mut self, now: Instant, Done { lane, term, result }: Done) -> Option<News> {
        let is_current = term == self.term;
        let (turns, retry_ms) = match lane {
            Lane::Log => (&mut self.log, LOG_RETRY_MS),
            Lane::Background => (&mut self.background, (BACKGROUND_RETRY_MS, self.settings.survey_ms)),
        };
        turns.is_busy = mutation!(ArchiverStopsAfterError) && matches!(result, Err(Stop::Failed(_)));
        let is_unsure = lane == Lane::Log && matches!(result, Err(Stop::Failed(_)))
            || matches!(result, Err(Stop::Outdated))
            || lane == Lane::Log && !is_current;
        let is_survey = matches!(result, Ok(Outcome::Found { .. } | Outcome::NotFound { .. }));
        let news = match result {
            Ok(outcome) => {
                // A bucket that is full, or may not be written, answers surveys.
                if !is_survey || term.is_none() {
                    (turns.retry_ms, turns.error) = (0, None);
                }
                self.take(now, outcome)
            }
            Err(Stop::LogBehind) => {
                turns.free_at = Instant(now.0 + LOG_BEHIND_MS);
                None
            }
            Err(Stop::Outdated) => {
                turns.retry_later(now, retry_ms);
                None
            }
            Err(Stop::Failed(error)) => {
                turns.retry_later(now, retry_ms);
                let is_new = turns.error.replace(error.clone()).is_none();
                Some(News::Failed { error, is_new })
            }
        };
        if is_unsure {
            self.next = Next::Survey;
        }
        if lane == Lane::Log && self.term.is_none() {
            self.log.free_at = Instant(now.0 + self.settings.survey_ms / 2);
        } else if lane == Lane::Log && !is_current {
            (self.log.free_at, self.doubts_since) = (now, None);
        }
        if let Some(known) = self.known.as_ref().filter(|known| known.is_restorable()) {
            self.restorable = Some(known.newest_moment());
        }
        news
    }

    /// Appends without a pause from now on, because the member is about to stop.
    pub fn hurry(&mut self) {
        (self.settings.interval_ms, self.append_at) = (0, Instant(0));
    }

    /// Whether the log of the archive has all entries up to `index`.
    pub fn has(&self, index: u64) -> bool {
        self.known.as_ref().is_some_and(|known| known.end.index >= index && known.is_restorable())
    }

    /// The write-ahead log should keep the entries from this index on.
    pub fn needs_log_from(&self) -> u64 {
        if mutation!(FollowerKeepsNoLog) && self.term.is_none() {
            return u64::MAX;
        }
        self.known.as_ref().map_or(0, |known| known.end.witness.index)
    }

    pub fn state(&self, unix_ms: u64, moments: &Moments) -> State {
        let oldest = moments.after(self.restorable.map_or(0, |moment| moment.index)).first();
        State {
            timeline: self.timeline(),
            restorable: self.restorable,
            lag_ms: self.term.map(|_| oldest.map_or(0, |moment| unix_ms.saturating_sub(moment.unix_ms))),
            snapshot_unix_ms: self.known.as_ref().and_then(|known| Some(known.snapshots.last()?.moment.unix_ms)),
            error: self.log.error.clone().or_else(|| self.background.error.clone()),
        }
    }

    fn timeline(&self) -> Option<u64> {
        self.known.as_ref().map(|known| known.end.timeline.number)
    }

    fn log_work(&mut self, facts: &Facts<'_>) -> Option<Work> {
        let Settings { cluster_id, interval_ms, object_bytes, survey_ms, .. } = self.settings;
        let end = self.known.as_ref().map(|known| known.end);
        let has_news = end.is_none_or(|end| facts.view.applied_index() > end.index);
        let survey = |known: &Option<Tail>| Some(Work::Survey { cluster_id, known: known.clone() });
        if self.term.is_none() {
            return if has_news || self.log.error.is_some() { survey(&self.known) } else { None };
        }
        match (self.next, end) {
            (Next::Begin { number }, _) => {
                let timeline = Timeline { number, id: self.random.next_u64(), cluster_id };
                Some(Work::Begin { timeline, moments: moments_after(0, facts) })
            }
            (Next::Skip, Some(end)) if has_news => Some(Work::Skip { end, moments: moments_after(end.index, facts) }),
            (Next::Append | Next::Skip, Some(_)) if !has_news => {
                self.log.error = None;
                let is_due = facts.now.saturating_since(self.surveyed) >= survey_ms;
                if is_due { survey(&self.known) } else { None }
            }
            (Next::Append, Some(_)) if facts.now < self.append_at => None,
            (Next::Append, Some(end)) => {
                self.append_at = Instant(facts.now.0.saturating_add(interval_ms));
                Some(Work::Append { end, moments: moments_after(end.index, facts), max_bytes: object_bytes })
            }
            _ => survey(&self.known),
        }
    }

    /// A snapshot waits until the archive has an entry of this term. Its log then begins after all that earlier leaders
    /// can still write, so that retention never frees a name that they could use in a chain.
    fn background_work(&mut self, facts: &Facts<'_>) -> Option<Work> {
        let known =
            self.known.as_ref().filter(|known| self.next == Next::Append && self.term == Some(known.end.term))?;
        let Settings { snapshot_interval_ms, least_log_bytes, object_bytes, retention_ms, .. } = self.settings;
        let moment = moment_of(facts);
        let is_due = known.snapshots.last().filter(|_| known.is_restorable()).is_none_or(|newest| {
            // The time of the last write counts, so an idle cluster takes none.
            let is_old = moment.unix_ms.saturating_sub(newest.moment.unix_ms) >= snapshot_interval_ms;
            let is_far = self.log_bytes >= least_log_bytes.max(LOG_PER_STORE * facts.view.size_bytes());
            moment.index > newest.moment.index && (is_old || is_far)
        });
        let expired = retention::expired(&known.snapshots, facts.unix_ms, retention_ms);
        // Pruning comes first: it may free the space that a snapshot needs.
        if let Some(expired) = expired.filter(|_| !is_due || self.background.error.is_none()) {
            return Some(Work::Prune { timeline: known.end.timeline.number, expired });
        }
        if !is_due {
            return None;
        }
        // The log should not be behind the snapshot when that is complete, or it would show as a gap for a moment.
        self.append_at = facts.now;
        sometimes!("snapshot for the archive begun");
        let (end, view, part_bytes) = (known.end, facts.view.clone(), object_bytes as usize);
        Some(Work::Snapshot { end, view, moment, attempt: self.random.next_u64(), part_bytes })
    }

    fn take(&mut self, now: Instant, outcome: Outcome) -> Option<News> {
        match outcome {
            Outcome::Found { tail, is_lost } => {
                sometimes!(self.term > Some(tail.end.term), "new leader continued the archive");
                self.next = if is_lost { Next::Skip } else { Next::Append };
                // An end that is not verified must not pass for a verified one in the next survey.
                let end = if is_lost { End { witness: Default::default(), ..tail.end } } else { tail.end };
                (self.known, self.surveyed, self.doubts_since) = (Some(Tail { end, ..tail }), now, None);
                None
            }
            Outcome::NotFound { next_number, is_ahead } => {
                // Either this leader is deposed, or its cluster was restored with the same ids.
                let doubts_until = Instant(self.doubts_since.get_or_insert(now).0 + self.settings.doubt_ms);
                if is_ahead && now < doubts_until {
                    sometimes!(self.term.is_some(), "leader found the archive ahead of its log");
                    (self.next, self.log.free_at) = (Next::Survey, doubts_until);
                } else {
                    // A timeline that has vanished may have got further objects from this member.
                    let unused = self.timeline().map_or(0, |number| number + 1);
                    self.next = Next::Begin { number: next_number.max(unused) };
                }
                None
            }
            Outcome::Begun(end) => {
                let abandoned = self.timeline();
                self.restorable = None;
                self.known = Some(Tail { end, last_name: end.since, snapshots: Vec::new() });
                (self.next, self.surveyed, self.doubts_since) = (Next::Append, now, None);
                Some(News::Begun { timeline: end.timeline.number, abandoned })
            }
            Outcome::Appended { end, bytes, is_cut } => {
                self.log_bytes += bytes;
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
                self.log_bytes = 0;
                let known = self.known.as_mut().filter(|known| known.end.timeline == timeline)?;
                if known.snapshots.last().is_none_or(|newest| newest.moment.index < snapshot.moment.index) {
                    known.snapshots.push(snapshot);
                }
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

    /// An object was added to the log. It belongs to the chain unless another writer had passed its name, and has
    /// pruned it since. An earlier leader can do so only until this term's first object, and a copy of this cluster
    /// needs more time than lies between two surveys.
    fn extend(&mut self, now: Instant, end: End) {
        let Some(known) = &mut self.known else { return };
        let is_sure =
            self.term == Some(known.end.term) && now.saturating_since(self.surveyed) < self.settings.survey_ms;
        (known.last_name, known.end) = (known.end.index + 1, end);
        self.next = if is_sure { Next::Append } else { Next::Survey };
    }
}

/// The moment of the view. A later one may have replaced it in the list, within the same millisecond.
fn moment_of(facts: &Facts<'_>) -> Moment {
    let index = facts.view.applied_index();
    let unix_ms = facts.moments.after(index.saturating_sub(1)).first().map_or(facts.unix_ms, |moment| moment.unix_ms);
    Moment { index, revision: facts.view.rev(), unix_ms }
}

/// The moments from after `index` to that of the view.
fn moments_after(index: u64, facts: &Facts<'_>) -> Vec<Moment> {
    let last = moment_of(facts);
    let earlier = facts.moments.after(index).iter().copied().take_while(|moment| moment.index < last.index);
    earlier.chain([last]).collect()
}
