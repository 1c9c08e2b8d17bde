//! Fills the timeline, from which pictures are drawn.

use lockstep_core::member::raft::Status;
use lockstep_proto::raftpb::Message;

use super::site::Site;
use crate::fault::Fault;
use crate::history::Operation;
use crate::{notation, timeline};

pub(super) fn draw_request(
    site: &mut Site,
    number: u64,
    client: u64,
    member: u64,
    operation: &Operation,
    line: u64,
) -> usize {
    let Some(timeline) = &mut site.timeline else { return usize::MAX };
    timeline.operations.push(timeline::Span {
        number,
        client,
        member,
        from_us: site.now_us,
        to_us: None,
        operation: operation.clone(),
        outcome: None,
        told_us: None,
        line,
    });
    timeline.operations.len() - 1
}

pub(super) fn draw_role(site: &mut Site, member: u64, status: Status) {
    let Some(timeline) = &mut site.timeline else { return };
    let machine = site.machines.get_mut(&member).expect("a member of this world");
    let shown = Some((status.role, status.term, status.commit));
    if machine.shown == shown {
        return;
    }
    machine.shown = shown;
    timeline.roles.push(timeline::RoleChange {
        at_us: site.now_us,
        member,
        role: notation::role(status.role),
        term: status.term,
        commit: status.commit,
        applied: status.applied,
        line: site.trace.lines(),
    });
}

pub(super) fn draw_life(site: &mut Site, member: u64, line: u64) {
    if let Some(timeline) = &mut site.timeline {
        let from_us = site.now_us;
        timeline.processes.push(timeline::ProcessRun { member, from_us, to_us: None, ended_by: String::new(), line });
    }
}

pub(super) fn draw_death(site: &mut Site, member: u64, why: &str) {
    let Some(timeline) = &mut site.timeline else { return };
    let run = timeline.processes.iter_mut().rfind(|run| run.member == member && run.to_us.is_none());
    if let Some(run) = run {
        run.to_us = Some(site.now_us);
        why.clone_into(&mut run.ended_by);
    }
}

pub(super) fn draw_message(site: &mut Site, message: &Message, number: u64, text: String, line: u64) {
    let Some(timeline) = &mut site.timeline else { return };
    site.arrows.insert((message.from(), message.to(), number), timeline.messages.len());
    timeline.messages.push(timeline::Arrow {
        from: message.from(),
        to: message.to(),
        sent_us: site.now_us,
        arrived_us: None,
        kind: notation::kind(message),
        text,
        line,
    });
}

pub(super) fn draw_arrival(site: &mut Site, (from, to): (u64, u64), number: u64) {
    let Some(timeline) = &mut site.timeline else { return };
    if let Some(arrow) = site.arrows.get(&(from, to, number)) {
        site.director.meter.arrived(site.now_us, &mut timeline.messages[*arrow]);
    }
}

pub(super) fn draw_bar(site: &mut Site, fault: &dyn Fault, line: u64) -> usize {
    let now_us = site.now_us;
    let Some(timeline) = &mut site.timeline else { return usize::MAX };
    timeline.faults.push(timeline::Bar {
        from_us: now_us,
        to_us: now_us,
        members: fault.members(),
        kind: fault.kind(),
        text: fault.to_string(),
        line,
    });
    timeline.faults.len() - 1
}
