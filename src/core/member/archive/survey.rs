//! Compares the bucket with a member's log, to find the timeline that has the member's history.

use super::catalog::{self, Numbers, Tail};
use super::format::{self, End, Snapshot, Witness, Writer};
use super::jobs::{Log, LogError, Member, Stop};
use super::replay::Base;
use crate::ports::bucket::{Bucket, Error};

/// A survey looks for the member's history in this many of its cluster's newest timelines, and in the known one.
const CANDIDATES: usize = 4;

#[derive(Default)]
pub(super) struct Survey {
    /// The timeline with this member's history.
    pub found: Option<Tail>,
    /// The member no longer has the entries that continue that timeline.
    pub is_lost: bool,
    /// That timeline lacks its first object.
    pub is_unmarked: bool,
    /// That timeline has lost all its snapshots, of which this was the newest.
    pub vanished: Option<Snapshot>,
    /// A timeline of this cluster that ends after the member's applied entries.
    pub ahead: Option<Tail>,
    /// A timeline of this cluster may be that of a later leader.
    pub may_be_deposed: bool,
    /// The newest timeline of this cluster that the member cannot continue.
    pub former: Option<u64>,
    pub next_number: u64,
    /// For a follower: what is wrong with the newest snapshot. A leader reads the whole chain back instead.
    pub damage: Option<Error>,
    /// For a follower: that snapshot is not encrypted.
    pub is_clear_text: bool,
    /// For a leader without a key: the archive's newest log object is encrypted.
    pub needs_key: bool,
}

impl Survey {
    pub(super) fn of(
        member: &Member,
        bucket: &dyn Bucket,
        log: &dyn Log,
        cluster_id: u64,
        known: Option<&Tail>,
    ) -> Result<Survey, Stop> {
        // First, because a busy member may release that entry while the bucket answers.
        let committed = member.committed(log)?;
        let numbers = Numbers::read(bucket)?;
        let is_appending = known.is_some_and(|known| Some(known.end.term) == member.term);
        let (mut survey, mut candidates) = (Survey { next_number: numbers.unused, ..Survey::default() }, 0);
        for &number in numbers.all.iter().rev() {
            let known = known.filter(|known| known.end.timeline.number == number);
            if known.is_none() {
                if candidates == CANDIDATES || is_foreign(bucket, number, cluster_id) {
                    continue;
                }
                candidates += 1;
                // Uploads wait for the survey, and the end of a copy's log may be many pages away.
                if is_appending && !catalog::log_names(bucket, number, committed + 1, 1)?.is_empty() {
                    survey.may_be_deposed = true;
                    continue;
                }
            }
            let tail = match catalog::tail(bucket, number, Some(known.map_or(committed, |known| known.last_name))) {
                Ok(tail) if survey.found.as_ref().is_some_and(|found| tail.end.term <= found.end.term) => continue,
                // An older timeline may be in cold storage.
                Err(_) if survey.found.is_some() && known.is_none() => continue,
                // Nothing can continue a damaged end.
                Err(Error::Damaged { .. }) => {
                    survey.former.get_or_insert(number);
                    continue;
                }
                Ok(tail) if tail.end.timeline.cluster_id != cluster_id => continue,
                tail => tail?,
            };
            survey.former = survey.former.or(tail.snapshots.first().map(|_| number));
            if tail.end.index > committed {
                survey.may_be_deposed |= tail.end.term > member.applied.1
                    || member.term == Some(tail.end.term) && last_writer_term(bucket, &tail)? > member.term;
                if known.is_some() && member.term.is_none() {
                    (survey.found, survey.ahead) = (None, Some(tail));
                    break;
                }
                survey.ahead.get_or_insert(tail);
            } else if let Some(is_lost) = continues(log, tail.end, known)? {
                survey.is_lost = is_lost || mutation!(GapAfterElection) && tail.end.term < member.applied.1;
                survey.vanished =
                    known.and_then(|known| known.snapshots.last().copied()).filter(|_| tail.snapshots.is_empty());
                // An earlier leader may have begun this timeline, while the present one continues an older one.
                let may_be_abandoned = member.term.is_none() && tail.end.term < member.applied.1;
                (survey.found, survey.is_unmarked) = (Some(tail), !numbers.marked.contains(&number));
                if !may_be_abandoned {
                    break;
                }
            }
        }
        if let Some(tail) = survey.tail().filter(|_| member.term.is_none()) {
            match newest_snapshot(bucket, tail) {
                Ok(base) => survey.is_clear_text = base.is_some_and(|base| base.is_clear_text),
                Err(error) if error.is_damage() => survey.damage = Some(error),
                Err(error) => return Err(error.into()),
            }
        }
        if member.term.is_some() && member.keys_id == 0 && !is_appending {
            survey.needs_key = match ends_encrypted(bucket, survey.tail(), numbers.all.last().copied()) {
                Err(error) if error.is_damage() => false,
                is_encrypted => is_encrypted?,
            };
        }
        Ok(survey)
    }

    /// A follower that lags cannot compare the archive's end with its log, and takes it as it is.
    pub(super) fn tail(&self) -> Option<&Tail> {
        self.found.as_ref().or(self.ahead.as_ref())
    }
}

/// A cluster without a timeline of its own, such as a restored one, goes by the `newest` one.
fn ends_encrypted(bucket: &dyn Bucket, own: Option<&Tail>, newest: Option<u64>) -> Result<bool, Error> {
    let other = newest.filter(|_| own.is_none()).map(|number| catalog::tail(bucket, number, None)).transpose()?;
    let Some(tail) = own.or(other.as_ref()) else { return Ok(false) };
    let header = bucket.header(&format::log_name(tail.end.timeline.number, tail.last_name))?;
    Ok(Writer::of(&header).keys_id.is_some_and(|id| id != 0))
}

/// This only saves listing a log. The first object of a timeline may have expired, or be in cold storage.
fn is_foreign(bucket: &dyn Bucket, timeline: u64, cluster_id: u64) -> bool {
    catalog::origin(bucket, timeline).is_ok_and(|origin| origin.timeline.cluster_id != cluster_id)
}

/// A new leader's first objects may have only entries of its predecessor's term.
fn last_writer_term(bucket: &dyn Bucket, tail: &Tail) -> Result<Option<u64>, Error> {
    match bucket.header(&format::log_name(tail.end.timeline.number, tail.last_name)) {
        Err(error) if error.is_damage() => Ok(None),
        header => Ok(Writer::of(&header?).writer_term),
    }
}

/// Fails if a part of it is missing.
fn newest_snapshot(bucket: &dyn Bucket, tail: &Tail) -> Result<Option<Base>, Error> {
    let Some(newest) = tail.snapshots.last() else { return Ok(None) };
    let base = Base::open(bucket, tail.end.timeline, *newest)?;
    base.check_parts(bucket)?;
    Ok(Some(base))
}

/// `None` if the member cannot continue a timeline with this end; otherwise whether that needs a gap.
fn continues(log: &dyn Log, end: End, known: Option<&Tail>) -> Result<Option<bool>, Stop> {
    Ok(match (has_end(log, end)?, known) {
        (Some(true), _) => Some(false),
        (None, Some(known)) if known.end == end => Some(end.index + 1 < log.first_index()),
        // The timeline was this member's, but its end may be that of a copy of this cluster. A gap is right in both
        // cases, because a snapshot follows it.
        (None, Some(known)) if known.end.timeline == end.timeline => Some(true),
        _ => None,
    })
}

/// Whether the log has the entries with which a timeline ends. `None` if it cannot tell.
fn has_end(log: &dyn Log, end: End) -> Result<Option<bool>, Stop> {
    if end.witness.index == 0 {
        return Ok(None);
    }
    let (mut witness, mut term, mut next) = (None, 0, end.witness.index);
    // In the same history, only the first of these entries is large.
    while next <= end.index && witness.is_none_or(|witness| witness == end.witness) {
        let entries = match log.read(next, end.index + 1, 1 << 20) {
            Err(LogError::Released) => return Ok(None),
            entries => entries?,
        };
        witness = Witness::of(&entries).or(witness);
        (term, next) = (entries[entries.len() - 1].term(), next + entries.len() as u64);
    }
    Ok(Some(witness == Some(end.witness) && term == end.term))
}
