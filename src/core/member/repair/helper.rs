//! What a running member answers a damaged peer. The host proves who asks, and collects the facts.

use std::sync::Arc;

use lockstep_proto::etcdserverpb::{AlarmMember, AlarmType};
use parking_lot::Mutex;

use super::rejoin::{Applicant, Decision, Sponsor, Verdict};
use super::{Allowance, Flags, rows, store};
use crate::member::membership::reconfigure::Change;
use crate::member::membership::{Member, Membership};
use crate::member::raft::Status;
use crate::mvcc::View;
use crate::ports::clock::Instant;

/// The time limit for the sender of a request to confirm it.
pub const TICKET_LIMIT_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Help {
    Rows,
    Store,
    Rejoin,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Declined {
    /// Asking again is of no use: the peer is an etcd or an earlier release, or its flags do not allow it.
    #[error("{0}")]
    Never(String),
    #[error("{0}")]
    Later(String),
}

#[derive(Debug)]
pub struct Helper {
    member_id: u64,
    flags: Flags,
    allowance: Mutex<Allowance>,
}

impl Help {
    pub fn path(self) -> &'static str {
        match self {
            Help::Rows => "/lockstep/repair/rows",
            Help::Store => "/lockstep/repair/store",
            Help::Rejoin => "/lockstep/repair/rejoin",
        }
    }

    /// The time limit for the answer, or for the beginning of a store.
    pub fn limit_ms(self) -> u64 {
        match self {
            Help::Rows => 2_000 + TICKET_LIMIT_MS,
            Help::Store => 5_000 + TICKET_LIMIT_MS,
            Help::Rejoin => 30_000,
        }
    }
}

impl Helper {
    pub fn new(member_id: u64, flags: Flags) -> Helper {
        Helper { member_id, flags, allowance: Mutex::default() }
    }

    /// A member helps only with the repairs that it has enabled itself.
    pub fn admit(&self, help: Help) -> Result<(), Declined> {
        match help {
            Help::Rejoin if !self.flags.auto_rejoin => Err(never("it runs without --auto-rejoin")),
            Help::Rows | Help::Store if !self.flags.auto_repair => Err(never("it runs with --auto-repair=false")),
            _ => Ok(()),
        }
    }

    /// The member that may have rows or a store. `from` is the ID that the sender claims in this cluster.
    pub fn recipient(
        &self,
        from: Option<u64>,
        membership: &Membership,
        alarms: &[AlarmMember],
    ) -> Result<Member, Declined> {
        // A member whose data may differ from that of the others must not spread it.
        if alarms.iter().any(|it| it.alarm() == AlarmType::Corrupt && [0, self.member_id].contains(&it.member_id)) {
            return Err(later("the alarm CORRUPT is raised for it"));
        }
        let id = from.ok_or_else(|| never("it belongs to another cluster"))?;
        match membership.member(id) {
            Some(member) => Ok(member.clone()),
            None if membership.is_removed(id) => Err(removed(id)),
            None => Err(later(format!("it does not know member {id:x}"))),
        }
    }

    /// Reads the disk.
    pub fn rows(&self, now: Instant, to: &Member, question: &rows::Question, view: &View) -> rows::Answer {
        let mut answer = question.answer(view);
        answer.is_sound &= self.allowance.lock().check(now, &to.peer_urls).is_ok();
        answer
    }

    /// `status` must be read after `view`. Call [`Helper::store_sent`] once the whole store is written.
    pub fn store(
        &self,
        now: Instant,
        to: &Member,
        question: &store::Question,
        view: Arc<View>,
        status: &Status,
    ) -> Result<store::StoreTransfer, Declined> {
        // With this member's term, a wiped member would pass its guard.
        if question.is_unused && !to.client_urls.is_empty() {
            return Err(never(format!("member {:x} has run before, with another data directory", to.id)));
        }
        self.allowance.lock().check(now, &to.peer_urls).map_err(later)?;
        question.grant(view, status).map_err(later)
    }

    pub fn store_sent(&self, now: Instant, to: &Member) {
        self.allowance.lock().spend(now, &to.peer_urls);
    }

    /// [`Sponsor::decide`], within the allowance. Call [`Helper::changed`] once a change is applied.
    pub fn sponsor(&self, now: Instant, sponsor: &Sponsor, applicant: &Applicant) -> Decision {
        match (sponsor.decide(applicant), self.allowance.lock().check(now, &applicant.peer_urls)) {
            (
                Decision::Say(Verdict::PutAside | Verdict::Redundant { .. }) | Decision::Change(Change::Vacate { .. }),
                Err(why),
            ) => Decision::Say(Verdict::Wait(why)),
            (decision, _) => decision,
        }
    }

    pub fn changed(&self, now: Instant, applicant: &Applicant, change: &Change) {
        if let Change::Vacate { .. } = change {
            self.allowance.lock().spend(now, &applicant.peer_urls);
        }
    }
}

/// The asking member recognises this text, so it must stay as it is.
pub(super) fn removed(id: u64) -> Declined {
    never(format!("member {id:x} has been removed"))
}

pub fn never(why: impl ToString) -> Declined {
    Declined::Never(why.to_string())
}

pub fn later(why: impl ToString) -> Declined {
    Declined::Later(why.to_string())
}
