//! The log stage: appends entries, makes them durable, and reads old entries for members that lag behind.
//!
//! A round has three steps: [`LogStage::append`], [`LogStage::sync`] and [`LogStage::finish`]. The outputs of each are
//! delivered before the next one begins, so an acknowledgement waits for nothing but its fsync.

use super::{Job, Output, ToLog};
use crate::member::raft::{Fetch, Input};
use crate::ports::clock::Instant;
use crate::wal::{self, Wal};

/// Failed reads of old entries are retried together, this long after the first of them has failed.
const RETRY_MS: u64 = 5_000;

pub struct LogStage {
    wal: Wal,
    /// The number of the newest persist that was appended, and is not durable yet.
    appended: Option<u64>,
    /// A sync has completed, and the log does not say so yet.
    is_unmarked: bool,
    fetches: Vec<Fetch>,
    /// The fetches that have failed, and when they are retried.
    failed: Option<(Instant, Vec<Fetch>)>,
    /// No member needs the entries below this index.
    released_below: u64,
    /// The last [`ToLog::Keep`].
    kept: Option<(u64, u64)>,
    is_stopped: bool,
}

impl LogStage {
    pub(super) fn new(wal: Wal) -> LogStage {
        LogStage {
            wal,
            appended: None,
            is_unmarked: false,
            fetches: Vec::new(),
            failed: None,
            released_below: 0,
            kept: None,
            is_stopped: false,
        }
    }

    pub fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Writes to the log, without an fsync.
    pub fn append(&mut self, messages: impl IntoIterator<Item = ToLog>, out: &mut Vec<Output>) {
        if !self.mark(out) {
            return;
        }
        for message in messages {
            let written = match message {
                ToLog::Persist(persist) => {
                    sometimes!(self.appended.is_some(), "several appends shared one fsync");
                    self.appended = Some(persist.number);
                    persist.append_to(&mut self.wal)
                }
                ToLog::Release(index) => {
                    self.released_below = index + 1;
                    self.release()
                }
                ToLog::Keep { index, most_bytes } => {
                    self.kept = Some((index, most_bytes));
                    self.release()
                }
                ToLog::Fetch(fetch) => {
                    self.fetches.push(fetch);
                    continue;
                }
                ToLog::Stop => {
                    self.is_stopped = true;
                    return;
                }
            };
            if let Err(error) = written {
                return self.fail(&error, out);
            }
        }
    }

    pub fn needs_sync(&self) -> bool {
        self.appended.is_some()
    }

    /// Makes all that was appended durable.
    pub fn sync(&mut self, out: &mut Vec<Output>) {
        let Some(number) = self.appended.take() else { return };
        match self.wal.make_durable() {
            Ok(()) => {
                self.is_unmarked = true;
                out.push(Output::Consensus(Input::Persisted(number).into()));
            }
            Err(error) => self.fail(&error, out),
        }
    }

    /// Does what can wait until a sync has been reported. Returns the errors of failed reads. They are not fatal,
    /// because only a member that lags behind needs these entries. Once the log has released them, that member receives
    /// a snapshot instead.
    pub fn finish(&mut self, now: Instant, out: &mut Vec<Output>) -> Vec<wal::Error> {
        let mut errors = Vec::new();
        if !self.mark(out) {
            return errors;
        }
        let retried = self.failed.take_if(|(at, _)| *at <= now).into_iter().flat_map(|(_, fetches)| fetches);
        for fetch in std::mem::take(&mut self.fetches).into_iter().chain(retried) {
            match fetch.read_from(&self.wal) {
                Ok(entries) => out.push(Output::Consensus(Input::Fetched { id: fetch.id, entries }.into())),
                Err(error) => {
                    sometimes!("old entries could not be read for a follower");
                    errors.push(error);
                    self.failed.get_or_insert((Instant(now.0 + RETRY_MS), Vec::new())).1.push(fetch);
                }
            }
        }
        errors
    }

    /// When the next round is due even if no message arrives.
    pub fn wake_at(&self) -> Option<Instant> {
        self.failed.as_ref().map(|(at, _)| *at)
    }

    /// Whether this round is the last one.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    fn release(&mut self) -> Result<(), wal::Error> {
        let kept = self.kept.map_or(u64::MAX, |(index, most_bytes)| index.max(self.wal.first_within(most_bytes)));
        sometimes!(kept < self.released_below, "log kept for the archive");
        self.wal.release_below(self.released_below.min(kept))
    }

    /// Marks the end of the last sync in the log, before anything follows it. Returns false after an error.
    fn mark(&mut self, out: &mut Vec<Output>) -> bool {
        if std::mem::take(&mut self.is_unmarked) {
            assert!(self.appended.is_none(), "a mark follows only what is durable");
            if let Err(error) = self.wal.mark_durable() {
                self.fail(&error, out);
                return false;
            }
            out.extend(self.wal.spare().map(|spare| Output::Job(Job::Spare(spare))));
        }
        true
    }

    fn fail(&mut self, error: &wal::Error, out: &mut Vec<Output>) {
        (self.appended, self.is_unmarked, self.is_stopped) = (None, false, true);
        out.push(Output::Fatal(error.to_string()));
    }
}
