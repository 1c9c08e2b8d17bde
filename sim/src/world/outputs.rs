//! Shows the results of a member's stages ([`Event`]) to the checkers, sends them to other members, or returns them to
//! clients.

use super::fleet::deeds::Deed;
use super::process::OPERATOR_US;
use super::site::{Failure, Site};
use super::{Simulation, audit, transport, v2};
use crate::check::Seen;
use crate::facts::Fact;
use crate::member::Event;
use crate::notation;
use bytes::Bytes;
use lockstep_core::member::raft::{Reason, Yielded};
use lockstep_core::mvcc::read::{Read, Revision};
use lockstep_core::mvcc::{Row, View};

impl Simulation {
    pub(super) fn happened(&mut self, id: u64, events: Vec<Event>) -> Result<(), Failure> {
        let now_us = self.site.now_us;
        self.site.tell_facts(id);
        for event in events {
            self.show_fleet(id, &event);
            match event {
                Event::Send(message) => transport::send(&mut self.site, id, message),
                Event::Persist(persist) => {
                    self.site.show(&Seen::Persist { member: id, persist: &persist })?;
                    let persist = self.site.trace.words(|| notation::persist(&persist));
                    self.site.trace.line(now_us, format_args!("{id:x} Persist {persist}"));
                }
                Event::Synced(number) => {
                    let machine = self.site.machine(id);
                    machine.has_entries = machine.has_entries || machine.member.log_end() > 0;
                    self.site.show(&Seen::Synced { member: id, number })?;
                    self.site.trace.line(now_us, format_args!("{id:x} Synced #{number}"));
                }
                Event::Committed(entries) => {
                    self.site.cluster.committed(&entries);
                    self.site.show(&Seen::Committed { member: id, entries: &entries })?;
                    let entries = self.site.trace.words(|| notation::entries(&entries));
                    self.site.trace.line(now_us, format_args!("{id:x} Commit [{entries}]"));
                }
                Event::Fetch(fetch) => {
                    self.site.trace.line(now_us, format_args!("{id:x} Fetch [{}, {})", fetch.low, fetch.high));
                }
                Event::Release(index) => {
                    self.site.trace.line(now_us, format_args!("{id:x} Release up to {index}"));
                }
                Event::ReadIndex { reads, index } => {
                    self.site.tell(id, Fact::ReadIndex { reads: &reads, index });
                    self.site.trace.line(now_us, format_args!("{id:x} ReadIndex {} reads Index:{index}", reads.len()));
                }
                Event::ReadView { read, .. } => self.repairs.request_ended(&mut self.site, id, read, true),
                Event::Published(view) => {
                    made(&mut self.site, id, &view)?;
                    self.times.publish(&self.site, id, &view);
                    audit::stored_members(&mut self.site, id, &view)?;
                    self.archives.archive_published(&mut self.site, id, &view);
                    self.site.show(&Seen::Published { member: id, view: &view })?;
                }
                Event::Server(report) => self.reported(id, report)?,
                Event::SnapshotEnded { sender, ok } => {
                    let sender = self.site.home_of(sender);
                    self.site.trace.line(now_us, format_args!("{id:x} snapshot of {sender:x} {}", took(ok)));
                    transport::end_snapshot(&mut self.site, sender, id, ok);
                }
                Event::Installed(index) => {
                    self.site.tell(id, Fact::Installed);

                    self.site.machine(id).stored = index;
                    self.site.trace.line(now_us, format_args!("{id:x} Installed:{index}"));
                    v2::show_v2_tree(&mut self.site, id)?;
                }
                Event::Members { index, membership } => {
                    self.members_changed(id, &membership);
                    self.site.show(&Seen::Members { member: id, index, membership: &membership })?;
                    if !self.site.is_operated() {
                        self.members_shown(id, index, &membership);
                    }
                }
                Event::Applied { index } => {
                    self.site.cluster.applied(index);
                    self.site.trace.line(now_us, format_args!("{id:x} Applied:{index}"));
                }
                Event::Alarms { index, raised } => {
                    self.site.show(&Seen::Alarms { member: id, index, raised: &raised })?;
                }
                Event::Reply { request, result } => {
                    self.site.trace.line(now_us, format_args!("{id:x} replies {}", notation::reply(&result)));
                    self.repairs.request_ended(&mut self.site, id, request, result.is_ok());
                    if let Err(error) = &result {
                        self.request_failed(id, request, error);
                    }
                }
                Event::Batch { consistent_index } => {
                    self.site.trace.line(now_us, format_args!("{id:x} Batch up to {consistent_index}"));
                }
                Event::StoreDurable(index) => {
                    self.site.show(&Seen::Stored { member: id, index })?;
                    self.site.machine(id).stored = index;
                    self.site.trace.line(now_us, format_args!("{id:x} StoreDurable:{index}"));
                }
                Event::Yielded(Yielded { to, reason }) => {
                    self.site.say(&format!("{id:x} yields to {to:x}: {reason}"));
                    if reason == Reason::Priority {
                        let done_us = now_us.min(self.site.end_us) + self.site.knobs.election_ms * 1_000;
                        self.site.last_us = self.site.last_us.max(done_us);
                    }
                }
                Event::Died(reason) => {
                    let machine = self.site.machine(id);
                    let cause = machine.member.cause.filter(|_| machine.may_fail() || machine.is_operated);
                    if cause.is_some_and(|cause| self.note_damage(id, cause, &reason)) {
                        self.site.start_after(id, OPERATOR_US);
                    }
                    return self.exit(id, &format!("stops: {reason}"), Some("a member stops"));
                }
            }
        }
        self.observe(id, Deed::HasWorked);
        Ok(())
    }
}

/// Shows the checkers of this machine all revisions of its view that they have not seen yet.
fn made(site: &mut Site, at: u64, view: &View) -> Result<(), Failure> {
    let Some(history) = site.history_of(at).filter(|it| !site.histories[*it].awaits_clients) else { return Ok(()) };
    let made = &mut site.histories[history].made;
    // Revisions below the compacted revision may be deleted already, and are skipped.
    let from = (*made + 1).max(view.compact_rev());
    if view.rev() < from {
        return Ok(());
    }
    let rows = view.rows(Revision { main: from, sub: 0 }, usize::MAX).inspect(|_| *made = view.rev());
    let rows = rows.unwrap_or_else(|_| rows_in_memory(view, from));
    *made = rows.last().map_or(0, |row| row.revision.main).max(*made);
    site.show_rows(history, &Vec::from_iter(rows.iter().filter_map(|row| row.decode().ok())))
}

fn took(ok: bool) -> &'static str {
    if ok { "taken" } else { "refused" }
}

/// The rows of all revisions from `from` on, up to the first unreadable revision. Each revision is read separately.
/// The checkers need these rows: a member with a failed disk still has the newest revisions in memory, and sends
/// them to its watchers before other members have applied them.
fn rows_in_memory(view: &View, from: i64) -> Vec<Row> {
    let row = |main, sub| {
        let revision = Revision { main, sub };
        let value = view.with_row(revision, Bytes::copy_from_slice).ok()?;
        Some(Row { revision, value })
    };
    let revisions = (from..=view.rev()).map(|main| (0..).map_while(|sub| row(main, sub)).collect::<Vec<Row>>());
    revisions.take_while(|rows| !rows.is_empty()).flatten().collect()
}
