//! Some of the checkers, for a part of the core that runs alone. The first objection is a panic.

use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{Read, Revision};

use super::{Checker, Seen, all};
use crate::facts::Fact;
use crate::knobs::Knobs;
use crate::member::{Event, SimMember};

pub struct Jury {
    checkers: Vec<Box<dyn Checker>>,
    pub now_us: u64,
    /// The newest revision that was shown.
    made: i64,
}

impl Jury {
    pub fn of(knobs: &Knobs, names: &[&str]) -> Jury {
        let checkers = Vec::from_iter(all(knobs).into_iter().filter(|checker| names.contains(&checker.name())));
        assert_eq!(checkers.len(), names.len(), "each of {names:?} is a checker");
        Jury { checkers, now_us: 0, made: 1 }
    }

    #[track_caller]
    pub fn show(&mut self, seen: &Seen) {
        for checker in &mut self.checkers {
            if let Err(objection) = checker.see(self.now_us, seen) {
                panic!("{}: {}: {}", checker.name(), objection.place, objection.story);
            }
        }
    }

    /// Shows the revisions of this view that are new. Its disk is sound, and has compacted none of them.
    pub fn show_revisions(&mut self, view: &View) {
        let rows = view.rows(Revision { main: self.made + 1, sub: 0 }, usize::MAX).expect("a sound disk");
        let rows = Vec::from_iter(rows.iter().map(|row| row.decode().expect("a sound row")));
        for events in rows.chunk_by(|one, other| one.mod_revision == other.mod_revision) {
            self.show(&Seen::Made { revision: events[0].mod_revision, events });
        }
        self.made = view.rev();
    }

    /// This and the next two show only what concerns Raft. There must be one cluster, within the fault model.
    pub fn see_boot(&mut self, booted: &SimMember) {
        let Some(view) = booted.view() else { return };
        let (log, hard_state) =
            (booted.log_entries().expect("a sound log"), booted.log_hard_state().unwrap_or_default());
        self.show(&Seen::Booted { member: booted.id(), first: booted.log_first(), log: &log, hard_state, view: &view });
    }

    pub fn see_step(&mut self, member: &SimMember) {
        if let Some(status) = member.status() {
            self.show(&Seen::Stepped { status: &status, voters: &member.voters() });
        }
    }

    pub fn see_event(&mut self, member: u64, event: &Event) {
        self.show(&match event {
            Event::Send(message) => Seen::Sent { message, in_time: false },
            Event::Persist(persist) => Seen::Persist { member, persist },
            Event::Synced(number) => Seen::Synced { member, number: *number },
            Event::Committed(entries) => Seen::Committed { member, entries },
            Event::Published(view) => Seen::Published { member, view },
            Event::Installed(_) => Seen::Within { member, fact: &Fact::Installed },
            _ => return,
        });
    }
}
