//! Catching up: reads the history in bounded steps, for watchers that are behind.
//!
//! A step reads a range of revisions, and serves every watcher whose next revision is in this range. So many
//! watchers that are behind by about the same amount cost little more than one watcher. The next step continues with
//! watchers that are further ahead than this range, if there are any, and otherwise with the one that is furthest
//! behind. So a watcher that starts at the beginning of a long history does not delay the others.

use lockstep_proto::mvccpb::KeyValue;

use super::deliver::Round;
use super::machine::Watchers;
use crate::mvcc::View;
use crate::mvcc::read::{Error, Read, Revision};

impl Watchers {
    /// Does one step of catching up. It reads only revisions that the view contains, and that this machine has
    /// already received as published.
    pub(super) fn catch_up(&mut self, view: &View) {
        while let Some(&(_, watcher)) = self.cursors.first().filter(|(next, _)| *next < view.compact_rev()) {
            if mutation!(CompactionLosesEvents) {
                self.fall_behind(watcher, view.compact_rev());
                continue;
            }
            sometimes!("watcher canceled because compaction overtook it");
            self.cancel_compacted(watcher, view.compact_rev());
        }
        let upto = self.revision.min(view.rev());
        let later = self.cursors.range((self.turn + 1, 0)..).next().or(self.cursors.first());
        let Some(&(from, _)) = later.filter(|(from, _)| *from <= upto).or(self.cursors.first()) else { return };
        if from > upto {
            return;
        }
        let (changes, last) = match self.read(view, from, upto) {
            Ok(read) => read,
            Err(error) => {
                // Only the watchers whose next revision is `from` are canceled. Watchers that are further ahead may
                // not need the unreadable revisions.
                let stuck: Vec<usize> = self.cursors.range((from, 0)..=(from, usize::MAX)).map(|(_, w)| *w).collect();
                stuck.into_iter().for_each(|watcher| self.cancel_lost(watcher, &error));
                self.turn = from;
                return;
            }
        };
        self.turn = last + 1;
        let mut round =
            Round::new(view, changes.into_iter(), &self.groups, self.options.fragment_bytes, self.chunks_made);
        let served: Vec<usize> = self.cursors.range((from, 0)..=(last, usize::MAX)).map(|(_, w)| *w).collect();
        sometimes!(served.len() > 1, "several watchers caught up together");
        for watcher in served {
            match self.send_round(&mut round, watcher, Some(last)) {
                Ok(Some(next)) => {
                    sometimes!("stream filled up while catching up");
                    self.fall_behind(watcher, next);
                }
                Ok(None) => self.advance(watcher, last + 1),
                Err(error) => self.cancel_lost(watcher, &error),
            }
        }
        self.chunks_made = round.chunks_made();
    }

    fn advance(&mut self, watcher: usize, next: i64) {
        if next <= self.revision {
            return self.fall_behind(watcher, next);
        }
        self.unlist(watcher);
        let w = &mut self.watchers[watcher];
        w.next = next;
        let stream = w.stream;
        self.sync(watcher);
        self.answer_progress(stream);
    }

    /// Reads changes from the revision `from` up to at most `upto`, until the limits of a step are reached. Reads
    /// only whole revisions, and at least one. Returns the changes, and the last revision that was read.
    fn read(&self, view: &View, from: i64, upto: i64) -> Result<(Vec<KeyValue>, i64), Error> {
        let mut changes: Vec<KeyValue> = Vec::new();
        let mut at = Revision { main: from, sub: 0 };
        loop {
            let (rows, bytes) = (self.options.catch_up_rows, self.options.catch_up_bytes);
            let chunk = view.rows_for(at, rows, bytes, |key| self.groups.is_behind(key))?;
            for row in &chunk.rows {
                if row.revision.main > upto {
                    return Ok((changes, upto));
                }
                changes.push(row.decode()?);
            }
            let Some(last) = chunk.rows.last().filter(|_| chunk.more) else { return Ok((changes, upto)) };
            let whole = changes.partition_point(|kv| kv.mod_revision < last.revision.main);
            if whole > 0 || last.revision.main > from {
                changes.truncate(whole);
                return Ok((changes, last.revision.main - 1));
            }
            sometimes!("one revision was longer than a step of catching up");
            at = Revision { main: last.revision.main, sub: last.revision.sub + 1 };
        }
    }
}
