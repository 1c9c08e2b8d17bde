//! How a member repairs itself with the help of its peers. `docs/internals/repair.md` gives an overview.
//!
//! ```text
//! boot_repair  the state machine of a member that cannot boot
//! rounds       the state machine of a damaged member that runs
//! helper       what their peers answer
//! cause        why a member has stopped itself
//! rows         unreadable rows are fetched while the member runs
//! store        a member with a sound log keeps its ID, and fetches a store before it boots
//! rejoin       a member without a sound log has itself replaced, under a new ID
//! precheck     what must hold before a member is removed
//! files        what a repair keeps in the data directory
//! marker       the format of these files
//! ```
//!
//! [`life_cycle`](super::life_cycle) decides when a member is repaired, and [`departure`] whether it may stop without
//! ending the quorum.
//!
//! # Pauses and time limits
//!
//! A member asks one peer after the other, and pauses if none has helped.
//!
//! * For rows, it asks connected peers first, each for 4 s. The pause doubles from 250 ms to 30 s, and ends when
//!   another peer connects.
//! * For a store, it asks in the order of the URLs, and waits 7 s for the transfer to begin. The pause is 250 ms; after
//!   a failed transfer, it doubles up to 5 min.
//! * For a new ID, it asks in the same order, each peer for 30 s. The pause is 250 ms.
//!
//! A member that cannot boot exits if no peer will ever help, or if its log fails. One that has restarted for a store
//! also exits after 30 s, because its old store may still open.

pub mod boot_repair;
mod cause;
pub mod departure;
pub mod files;
pub mod helper;
mod marker;
pub mod precheck;
pub mod rejoin;
pub mod rounds;
pub mod rows;
pub mod store;

use std::collections::BTreeMap;
use std::io::ErrorKind;

use serde::{Deserialize, Serialize};

pub use self::cause::{Cause, Diagnosis};
use self::rejoin::Applicant;
use super::boot;
use super::membership::Membership;
use crate::mvcc::{BUG, BadBytes, OpenError};
use crate::ports::clock::Instant;

/// The end of each error about damage, identity or a lost quorum.
pub const DOCTOR: &str = "for the next step, run `lockstepctl doctor`";
pub const WANTED_BACK: &str = "this member was removed, and is wanted back under a new --rejoin-incarnation";

/// A member gives one peer so many stores, or new IDs, in a row, and then one in each pause.
const BURST: u64 = 6;
const PAUSE_MS: u64 = 600_000;

/// What a member has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Part {
    Store,
    Log,
}

/// Why a member has not booted, as its pages and `doctor` name that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Obstacle {
    Empty,
    /// This one and the next three are only found in the directory of a stopped member.
    Etcd,
    Diverged,
    Removed,
    Clone,
    OldCopy,
    Log,
    Store,
    /// That of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

/// `--auto-repair` and `--auto-rejoin`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flags {
    pub auto_repair: bool,
    pub auto_rejoin: bool,
}

/// Limits how often a member helps each peer. A dying disk would otherwise keep the cluster busy.
#[derive(Debug, Default)]
pub struct Allowance {
    /// By peer URLs: when all its repairs so far are forgotten.
    clear_at: BTreeMap<Vec<String>, u64>,
}

impl Part {
    /// `None` if the error is no damage, such as a newer format, a wrong permission or a full disk.
    pub fn of(error: &boot::Error) -> Option<Part> {
        use boot::Error::*;
        let is_store = match error {
            Wal(error) => return (error.is_damage() || mutation!(AnyErrorIsDamage)).then_some(Part::Log),
            LogMissing(_) | LogTooShort { .. } | OtherInitialMembers { .. } => return Some(Part::Log),
            LogTooLate { .. } | Store(OpenError::NotAStore { .. }) => true,
            // A failed assertion has only its message.
            Store(OpenError::Damaged { detail, .. }) => !detail.contains(BUG),
            Store(OpenError::Io { source, .. }) => {
                source.kind() == ErrorKind::UnexpectedEof || source.get_ref().is_some_and(|it| it.is::<BadBytes>())
            }
            _ => mutation!(AnyErrorIsDamage),
        };
        is_store.then_some(Part::Store)
    }
}

impl Flags {
    pub(crate) fn cover(self, part: Part) -> bool {
        self.auto_rejoin || self.auto_repair && part == Part::Store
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

/// Ends a text with [`DOCTOR`], which it then has once.
pub fn with_doctor(text: impl std::fmt::Display) -> String {
    let text = text.to_string().replace(&format!("; {DOCTOR}"), "");
    format!("{}; {DOCTOR}", text.trim_end_matches('.'))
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
