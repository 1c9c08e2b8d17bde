//! How a member repairs itself with the help of its peers. `docs/internals/repair.md` explains why each way is safe.
//!
//! ```text
//! rows     unreadable rows are fetched while the member runs
//! store    a member with a sound log keeps its ID, and fetches a store before it boots
//! rejoin   a member without a sound log has itself replaced, under a new ID
//! files    what a repair keeps in the data directory
//! ```

pub mod files;
pub mod rejoin;
pub mod rows;
pub mod store;

use std::collections::BTreeMap;
use std::io::ErrorKind;

use lockstep_proto::etcdserverpb::{AlarmMember, AlarmType};
use serde::{Deserialize, Serialize};

use self::files::Files;
use self::rejoin::Applicant;
use self::store::Fetcher;
use super::boot;
use super::membership::Membership;
use crate::mvcc::{self, OpenError};
use crate::ports::clock::Instant;
use crate::wal;

/// A member gives one peer so many stores, or new IDs, in a row, and then one in each pause.
const BURST: u64 = 6;
const PAUSE_MS: u64 = 600_000;

/// These stand in the reasons for which consensus stops.
pub(super) const OLD_COPY: &str = "was the data directory truncated, lost or restored from an old copy?";
pub(super) const AFTER_RESTORE: &str = "after a restore, stop all members of the former cluster instead";

/// What a member has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    Store,
    Log,
}

/// `--auto-repair` and `--auto-rejoin`.
#[derive(Clone, Copy, Debug)]
pub struct Flags {
    pub auto_repair: bool,
    pub auto_rejoin: bool,
}

/// How a member that cannot boot is repaired.
pub enum Cure {
    Store(Box<Fetcher>),
    Rejoin,
}

/// Limits how often a member helps each peer. A dying disk would otherwise keep the cluster busy.
#[derive(Debug, Default)]
pub struct Allowance {
    /// By peer URLs: when all its repairs so far are forgotten.
    clear_at: BTreeMap<Vec<String>, u64>,
}

impl Part {
    /// The damage that has ended a running member. Its stages give the reason only as a text.
    pub fn of_fatal(reason: &str) -> Option<Part> {
        match reason.contains(mvcc::IS_DAMAGED) {
            true => Some(Part::Store),
            false => (reason.contains(OLD_COPY) && !reason.contains(AFTER_RESTORE)).then_some(Part::Log),
        }
    }

    /// `None` if the error is no damage, such as a newer format, a wrong permission or a full disk.
    pub fn of(error: &boot::Error) -> Option<Part> {
        use boot::Error::*;
        let is_store = match error {
            Wal(error) => return (error.is_damage() || mutation!(AnyErrorIsDamage)).then_some(Part::Log),
            LogMissing(_) | LogTooShort { .. } | OtherInitialMembers { .. } => return Some(Part::Log),
            LogTooLate { .. } | Store(OpenError::NotAStore { .. }) => true,
            Store(OpenError::Damaged { detail, .. }) => !detail.contains(mvcc::BUG),
            Store(OpenError::Io { source, .. }) => {
                source.kind() == ErrorKind::UnexpectedEof || source.to_string().contains(mvcc::IS_DAMAGED)
            }
            _ => mutation!(AnyErrorIsDamage),
        };
        is_store.then_some(Part::Store)
    }
}

impl Flags {
    pub fn cover(self, part: Part) -> bool {
        self.auto_rejoin || self.auto_repair && part == Part::Store
    }

    /// Whether a member that cannot boot asks for help. The flags of a member that was forced into a cluster of its own
    /// still name its former cluster, so `--auto-repair` asks only noted peers.
    pub fn ask_peers(self, files: &Files, part: Part) -> bool {
        self.cover(part) && (self.auto_rejoin || files.peers().is_some())
    }

    /// Whether a directory without a log has lost it, as when its volume is not mounted.
    pub fn miss_log(self, files: &Files) -> bool {
        self.auto_rejoin && files.peers().is_some_and(|noted| !noted.is_aside)
    }

    /// Reads the log, if [`Flags::ask_peers`] has agreed. The error is one of the log that these flags do not cover.
    pub fn cure(self, files: &Files, part: Part, options: wal::Options) -> Result<Cure, boot::Error> {
        if part == Part::Log || !self.auto_repair || files.peers().is_none() {
            return Ok(Cure::Rejoin);
        }
        match Fetcher::open(files.clone(), options) {
            Ok(fetcher) => Ok(Cure::Store(Box::new(fetcher))),
            Err(error) if self.auto_rejoin && Part::of(&error) == Some(Part::Log) => Ok(Cure::Rejoin),
            Err(error) => Err(error),
        }
    }
}

impl Allowance {
    /// The error says when the peer may ask again.
    pub fn check(&self, now: Instant, peer_urls: &[String]) -> Result<(), String> {
        let clear_at = self.clear_at.get(peer_urls).copied().unwrap_or(0);
        match clear_at.saturating_sub(now.0 + (BURST - 1) * PAUSE_MS) {
            0 => Ok(()),
            wait_ms => Err(format!(
                "this member was repaired {BURST} times in a row, so its disk may be dying; the next repair is \
                 allowed in {} min",
                wait_ms.div_ceil(60_000)
            )),
        }
    }

    pub fn spend(&mut self, now: Instant, peer_urls: &[String]) {
        self.clear_at.retain(|_, at| *at > now.0);
        *self.clear_at.entry(peer_urls.to_vec()).or_insert(now.0) += PAUSE_MS;
    }
}

/// A member whose data may differ from that of the others must not spread it.
pub fn check_alarms(member_id: u64, alarms: &[AlarmMember]) -> Result<(), &'static str> {
    let accuses =
        |alarm: &AlarmMember| alarm.alarm() == AlarmType::Corrupt && [0, member_id].contains(&alarm.member_id);
    if alarms.iter().any(accuses) { Err("the alarm CORRUPT is raised for it") } else { Ok(()) }
}

/// Whether a member helps those who reach its peer port. A repair hands out all data, or changes the members. With
/// users, both are rights of `root`, so the port must demand certificates.
pub fn check_access(has_users: bool, demands_certificates: bool) -> Result<(), &'static str> {
    match has_users && !demands_certificates {
        true => Err("the cluster has users, so repairs need --peer-client-cert-auth on all peer URLs"),
        false => Ok(()),
    }
}

/// A new member gets all data. Where peers need certificates, it must therefore show that of a server at its URLs: the
/// one with which it has called may be a client's.
pub fn check_urls(applicant: &Applicant, membership: &Membership, demands_certificates: bool) -> Result<(), String> {
    let has_tls = |url: &String| ["https:", "unixs:"].iter().any(|scheme| url.starts_with(scheme));
    let is_listed = |url: &String| membership.members().any(|member| member.peer_urls.contains(url));
    match demands_certificates && !applicant.peer_urls.iter().all(|url| has_tls(url) || is_listed(url)) {
        true => Err("its peers need certificates, so a new member needs https:// in all its peer URLs".to_owned()),
        false => Ok(()),
    }
}
