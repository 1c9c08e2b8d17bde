//! Decides when a running member fetches rows, and when it writes them into a new file.
//!
//! * For a damaged packed value, the member fetches that row. A copy must match the length and the CRC-32C in the row's
//!   stub.
//! * For a damaged page of redb, the member fetches the rows that the key index lists between the nearest readable
//!   rows. A copy must match the key, the revision and the value's length in the index.
//!
//! Copies stay in memory (`src/core/mvcc/mended.rs`), and readers get them in place of the file's rows. The member then
//! verifies all rows, and defragments. The old file still contains the rows that compactions have deleted since the
//! damage was found; the new file omits them. The pause between two rewrites doubles from a second to an hour.

use bytes::Bytes;
use prost::Message;

use crate::member::membership::Membership;
use crate::mvcc::read::Revision;
use crate::mvcc::{LostRows, Row, Unmendable, View};
use crate::ports::clock::Instant;

/// The limits of one question and, except for its last row, of one answer.
const ASKED_ROWS: usize = 2_000;
const GIVEN_BYTES: usize = 4 << 20;
const VERIFIED_BYTES: usize = 4 << 20;
/// The pause between two rewrites of the file doubles between these bounds. It is short again after a day without one.
const FIRST_PAUSE_MS: u64 = 1_000;
const LONGEST_PAUSE_MS: u64 = 3_600_000;
const QUIET_MS: u64 = 24 * 3_600_000;

#[derive(Debug, Default)]
pub struct Mender {
    /// A rewrite would fail at further damage, so all rows are read before it.
    verified_to: Revision,
    is_verified: bool,
    rewritten: Instant,
    pause_ms: u64,
}

#[derive(Debug)]
pub enum Step {
    /// The file is sound, or nothing can be done now.
    Rest,
    /// Call [`Mender::next`] again.
    Continue,
    /// Ask the peers for these rows.
    Fetch(LostRows),
    /// Defragment the store.
    Rewrite,
    /// Restart and fetch a store, if [`may_restart`] agrees.
    Replace,
}

#[derive(Clone, PartialEq, Message)]
pub struct Question {
    #[prost(message, repeated, tag = "1")]
    rows: Vec<WireRow>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Answer {
    #[prost(message, repeated, tag = "1")]
    rows: Vec<WireRow>,
    /// Whether the member that answers knows of no damage in its own store.
    #[prost(bool, tag = "2")]
    pub is_sound: bool,
}

#[derive(Clone, PartialEq, Message)]
struct WireRow {
    #[prost(int64, tag = "1")]
    main: i64,
    #[prost(uint32, tag = "2")]
    sub: u32,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
    #[prost(fixed32, tag = "4")]
    checksum: u32,
}

impl Mender {
    /// Call this instead of [`Mender::next`] while the newest view is neither damaged nor mended.
    pub(crate) fn file_is_sound(&mut self) {
        (self.verified_to, self.is_verified) = (Revision::default(), false);
    }

    /// May read the disk. `view` is the newest one.
    pub fn next(&mut self, now: Instant, view: &View) -> Step {
        if view.review_damage().is_some() {
            return match view.lost_rows() {
                Ok(lost) => Step::Fetch(lost),
                Err(Unmendable::NotYet) => Step::Rest,
                Err(Unmendable::NeedsStore) => Step::Replace,
            };
        }
        if view.is_mended() && !self.is_verified {
            let next = view.verify(self.verified_to, VERIFIED_BYTES).next;
            if view.known_damage() == 0 {
                (self.verified_to, self.is_verified) = (next.unwrap_or_default(), next.is_none());
            }
            return Step::Continue;
        }
        let since_ms = now.saturating_since(self.rewritten);
        if !view.is_mended() || since_ms < self.pause_ms || mutation!(MendedRowsNotWritten) {
            return Step::Rest;
        }
        let pause_ms = if since_ms > QUIET_MS { 0 } else { 2 * self.pause_ms };
        (self.rewritten, self.pause_ms) = (now, pause_ms.clamp(FIRST_PAUSE_MS, LONGEST_PAUSE_MS));
        Step::Rewrite
    }
}

/// Whether a member may restart for a store. `sound` are the peers that have offered theirs. They must be a quorum,
/// since any other one may restart at the same moment.
pub(crate) fn may_restart(membership: &Membership, sound: &[u64]) -> bool {
    2 * membership.voters().filter(|voter| sound.contains(&voter.id)).count() > membership.voters().count()
}

impl Question {
    pub fn of(lost: &LostRows) -> Question {
        Question { rows: lost.wanted().take(ASKED_ROWS).map(|revision| WireRow::new(revision, Bytes::new())).collect() }
    }

    /// Reads the disk.
    pub fn answer(&self, view: &View) -> Answer {
        let rows = view.rows_at(self.rows.iter().take(ASKED_ROWS).map(WireRow::revision), GIVEN_BYTES);
        let rows = rows.into_iter().map(|row| WireRow::new(row.revision, row.value)).collect();
        Answer { rows, is_sound: view.known_damage() == 0 }
    }
}

impl Answer {
    /// Returns by how many rows and pages more can be read now.
    pub fn mend(self, lost: &mut LostRows) -> usize {
        let intact = self.rows.into_iter().filter(|row| crc32c::crc32c(&row.value) == row.checksum);
        lost.accept(intact.map(|row| Row { revision: row.revision(), value: row.value }).collect())
    }
}

impl WireRow {
    fn new(Revision { main, sub }: Revision, value: Bytes) -> WireRow {
        WireRow { main, sub: sub as u32, checksum: crc32c::crc32c(&value), value }
    }

    fn revision(&self) -> Revision {
        Revision { main: self.main, sub: self.sub.into() }
    }
}
