//! The command `run`: time passes at all members, and everything works except what is stalled.

use lockstep_core::member::raft::Standing;
use lockstep_proto::raftpb::MessageType;

use super::{Result, STABILIZE_ROUNDS, ScriptedCluster, line};

/// The kinds of output that `run` prints.
const PRINTED: [&str; 4] = ["Yields", "Reply", "Read", "Died:"];

impl ScriptedCluster {
    pub(super) fn run_for(&mut self, ticks: u64, stalled: &[&str]) -> Result<()> {
        let mut stalls = Vec::new();
        for word in stalled {
            match word.split_once(':') {
                Some((what @ ("log" | "store" | "apply" | "appends" | "slow" | "etcd" | "full"), id)) => {
                    stalls.push((what, self.id(id)?))
                }
                _ => {
                    return Err(format!(
                        "{word:?} is not one of log, store, apply, appends, slow, etcd, full with :ID"
                    ));
                }
            }
        }
        let ids: Vec<u64> = self.members.keys().copied().collect();
        let mut printed = String::new();
        for tick in 1..=ticks {
            let before: Vec<_> = ids.iter().map(|id| self.summary(*id)).collect();
            for id in &ids {
                let member = &mut self.members.get_mut(id).expect("checked").member;
                member.set_ailment(stalls.contains(&("full", *id)));
                member.commit_due();
                self.tick(*id, 1);
            }
            let is_quiet =
                (0..STABILIZE_ROUNDS).any(|_| ids.iter().filter(|id| self.work_around(**id, &stalls)).count() == 0);
            if !is_quiet {
                return Err("the cluster does not become quiet".into());
            }
            let said = std::mem::take(&mut self.out);
            let said = said.lines().filter(|said| said.split(' ').nth(1).is_some_and(|kind| PRINTED.contains(&kind)));
            let changes = ids.iter().map(|id| self.summary(*id)).zip(before).filter(|(now, before)| now != before);
            for said in said.map(str::to_owned).chain(changes.map(|(now, _)| now)) {
                line(&mut printed, format!("tick {tick}: {said}"));
            }
        }
        self.out = printed;
        Ok(())
    }

    /// Delivers the member's messages, and lets each of its stages work once. Returns whether there was any work.
    fn work_around(&mut self, id: u64, stalls: &[(&str, u64)]) -> bool {
        let mut moved = false;
        let mut busy_streams = Vec::new();
        for mut message in self.take_arriving(id) {
            let (from, kind) = (message.from(), message.r#type());
            let stream = (from, kind == MessageType::MsgApp);
            let is_large = matches!(kind, MessageType::MsgApp | MessageType::MsgProp) && !message.entries.is_empty();
            if is_large && stalls.contains(&("slow", from)) || busy_streams.contains(&stream) {
                busy_streams.push(stream);
                self.links.entry((from, id)).or_default().push_back(message);
                self.members.get_mut(&id).expect("checked").member.part_arrived(from);
                continue;
            }
            if kind == MessageType::MsgHeartbeatResp && stalls.contains(&("etcd", from)) {
                (message.reject_hint, message.log_term) = (None, None);
            }
            moved = true;
            if !(is_large && kind == MessageType::MsgApp && stalls.contains(&("appends", from))) {
                self.arrive(message);
            }
        }
        let member = &mut self.members.get_mut(&id).expect("checked").member;
        let (queues, works) = (member.queues(), |what| !stalls.contains(&(what, id)));
        let mut events = Vec::new();
        if (queues.log > 0 || queues.unsynced) && works("log") && works("full") {
            moved = true;
            events.extend(member.append(usize::MAX));
            events.extend(member.fsync());
        }
        if queues.apply > 0 && works("apply") {
            moved = true;
            events.extend(member.apply(usize::MAX));
        }
        if queues.batches > 0 && works("store") {
            moved = true;
            events.extend(member.store_commit());
        }
        member.run_jobs();
        self.happened(id, events);
        self.step(id);
        moved
    }

    fn summary(&self, id: u64) -> String {
        let member = &self.members[&id].member;
        let (Some(status), Some(Standing { lag, is_behind, is_blocked, diverts_clients, .. })) =
            (member.status(), member.standing())
        else {
            return format!("{id:x} is down");
        };
        let lag = lag.map(|lag| format!(" Lag:{}", lag.name())).unwrap_or_default();
        let (behind, blocked) = (if is_behind { " behind" } else { "" }, if is_blocked { " blocked" } else { "" });
        let diverts = if diverts_clients { " diverts" } else { "" };
        format!("{id:x} Term:{} Leader:{:x}{lag}{behind}{blocked}{diverts}", status.term, status.leader)
    }
}
