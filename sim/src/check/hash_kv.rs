//! Checks that all members have the same hashes at the end of a run. Three hashes are compared: HashKV at the
//! newest revision, HashKV at an older revision, as etcd's corruption check requests it, and the hash of the whole
//! store, which includes members and conf state.
//!
//! Also checks a hash that is computed while a snapshot replaces the store: it must cover only the store for which
//! it was requested. etcd before 3.7.3 hashed a part of the old store and a part of the new one.
//!
//! During the run, no member's comparison of its data finds a difference, or suspects one.
//!
//! Only members with the same applied index are compared; `super::liveness` checks that all members have the same
//! applied index. `super::applied_hash` compares hashes during the run.

use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Error, Read};

use super::{Checker, Objection, Seen, object};

#[derive(Debug, Default)]
pub struct HashKvAtRest {
    ends: Vec<End>,
}

#[derive(Clone, Debug, PartialEq)]
struct End {
    member: u64,
    applied: u64,
    revision: i64,
    compacted: i64,
    newest: Option<u32>,
    older: Option<u32>,
    whole: Option<u32>,
}

impl HashKvAtRest {
    pub fn new() -> HashKvAtRest {
        HashKvAtRest::default()
    }

    fn at_rest(&mut self, member: u64, view: &View) -> Result<(), Objection> {
        let (applied, revision, compacted) = (view.applied_index(), view.rev(), view.compact_rev());
        let between = (compacted.max(1) + revision) / 2;
        let unreadable = |what: &str, error: Error| match error {
            // A compaction has removed the revision during the read, so there is no hash.
            Error::Overtaken | Error::Compacted => Ok(None),
            error => Err(Objection::new("store unreadable at rest", format!("member {member}: {what}: {error}"))),
        };
        let kv = |at| view.hash_kv(at).map(|hash| Some(hash.hash)).or_else(|error| unreadable("HashKV", error));
        let (newest, older) = (kv(0)?, kv(between)?);
        let whole = view.hash().map(Some).or_else(|error| unreadable("hash", error))?;
        let end = End { member, applied, revision, compacted, newest, older, whole };
        for other in self.ends.iter().filter(|other| other.applied == applied) {
            let both = [
                ("different hashes at rest", other.newest, newest),
                ("different hashes of the past", other.older, older),
                ("different hashes of the whole store", other.whole, whole),
            ];
            let differing = both.iter().find(|(_, a, b)| a.zip(*b).is_some_and(|(a, b)| a != b));
            if let Some((place, _, _)) = differing {
                let story =
                    format!("members have different hashes (older: at revision {between}): {other:x?}, {end:x?}");
                return object(place, story);
            }
        }
        self.ends.push(end);
        Ok(())
    }
}

fn replaced(member: u64, index: u64, before: u32, after: &Result<u32, Error>) -> Result<(), Objection> {
    let found = match after {
        Ok(hash) if *hash == before => return Ok(()),
        // A compaction has removed the revision during the read, so there is no hash.
        Err(Error::Overtaken | Error::Compacted) => return Ok(()),
        Ok(hash) => format!("{hash:08x}"),
        Err(error) => error.to_string(),
    };
    let story = format!(
        "member {member} is asked for the hash of its store as of entry {index}, which is {before:08x}; a snapshot \
         replaces the store while it hashes, and it answers {found}"
    );
    object("hash of a store that is replaced", story)
}

impl Checker for HashKvAtRest {
    fn name(&self) -> &'static str {
        "hash-kv"
    }

    fn see(&mut self, _now_us: u64, seen: &Seen) -> Result<(), Objection> {
        match seen {
            Seen::AtRest { status, view } => self.at_rest(status.id, view),
            Seen::Replaced { member, index, before, after } => replaced(*member, *index, *before, after),
            _ => Ok(()),
        }
    }
}
