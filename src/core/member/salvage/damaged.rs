//! Reads what is left of a damaged directory, which is not changed.

use super::survey::Survey;
use super::{Error, Work};
use crate::bit_flip::Corrector;
use crate::member::boot;
use crate::member::membership::Member;
use crate::member::membership::history::{self, History};
use crate::member::repair::files::Files;
use crate::mvcc::{self, Bucket};
use crate::wal::{self, salvage::Log};

/// What is readable in the damaged directory.
pub struct Damaged {
    pub log: Log,
    /// The newest commit first.
    pub(super) surveys: Vec<Survey>,
    /// The members that the store names, and the ids of these and of the removed ones.
    pub members: Vec<Member>,
    pub(super) ids: Vec<u64>,
    pub(super) history: History,
}

impl Damaged {
    /// `has_wal_dir`: the operator has named the directory of the log, perhaps a wrong one.
    pub fn read(
        files: &Files,
        has_wal_dir: bool,
        [of_store, of_log]: &[Corrector; 2],
        work: &mut Work<'_>,
    ) -> Result<Damaged, Error> {
        let surveys = Survey::all(mvcc::salvage::commits(&*files.disk, boot::STORE_PATH, of_store)?, work)?;
        let mut show = |done: u64, of: u64| work.host.show("reading the log", done, of);
        let log = Log::read(&*files.wal_disk, &files.wal_dir, of_log, &mut show)?;
        if log.metadata.is_none() && !has_wal_dir {
            work.report.notes.push("Warning: no log is readable. If the member had a --wal-dir, give it.".to_owned());
        }
        let entries = |bucket: Bucket| surveys.iter().flat_map(move |survey| &survey.commit.table(bucket).entries);
        let members = entries(Bucket::Members).filter_map(|(_, json)| serde_json::from_slice(json).ok());
        let mut members: Vec<Member> = members.collect();
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        let ids = entries(Bucket::Members).chain(entries(Bucket::MembersRemoved));
        let ids: Vec<u64> =
            ids.filter_map(|(hex, _)| u64::from_str_radix(str::from_utf8(hex).ok()?, 16).ok()).collect();
        let is_foreign = |owner: &wal::Metadata| !members.is_empty() && !ids.contains(&owner.member_id);
        if let Some(owner) = log.metadata.filter(is_foreign).filter(|_| has_wal_dir) {
            let id = owner.member_id;
            return Err(Error::Unusable(format!(
                "--wal-dir has the log of member {id:x}, which the store does not know"
            )));
        }
        if surveys.is_empty() && log.last_index == 0 {
            return Err(Error::NothingLeft);
        }
        let history = history_of(files, &surveys)?;
        Ok(Damaged { log, surveys, members, ids, history })
    }

    pub fn names_no_member(&self) -> bool {
        self.ids.is_empty() && self.log.metadata.is_none()
    }
}

/// The history that the note beside the log and the store name.
fn history_of(files: &Files, surveys: &[Survey]) -> Result<History, Error> {
    let row = surveys.iter().find_map(|survey| survey.commit.table(Bucket::Cluster).entries.get(history::KEY));
    let stored: History = row.and_then(|row| str::from_utf8(row).ok()?.parse().ok()).unwrap_or_default();
    let noted = files.history().unwrap_or_default();
    if noted.is_unrelated(stored) {
        let text = format!("the log has the history {noted}, and the store has {stored}: check --wal-dir");
        return Err(Error::Unusable(text));
    }
    Ok(noted.or_later(stored))
}
