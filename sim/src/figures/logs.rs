//! The terms of the entries in each member's log, at the moments that a picture may show.
//!
//! Simulated members report what they append. The logs of real members are derived from their messages, and so lack
//! what a leader has not sent yet.

use std::collections::BTreeMap;

use lockstep_proto::raftpb::{Entry, Message, MessageType};

use crate::check::Seen;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Log {
    /// The last index of each term's entries, and that term.
    pub runs: Vec<(u64, u64)>,
    pub commit: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Logs {
    pub newest: BTreeMap<u64, Log>,
    pub kept: Vec<(u64, BTreeMap<u64, Log>)>,
    /// The log of each term's leader.
    led: BTreeMap<u64, Log>,
    is_reported: bool,
}

impl Log {
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        self.runs.iter().find(|(last, _)| *last >= index).map(|(_, term)| *term)
    }

    /// Drops the entries after this index.
    fn truncate(&mut self, index: u64) {
        if let Some(at) = self.runs.iter().position(|(last, _)| *last >= index) {
            self.runs[at].0 = index;
            self.runs.truncate(at + usize::from(index > 0));
        }
    }

    /// As in Raft, an entry replaces a conflicting one and all after it.
    fn insert(&mut self, index: u64, term: u64) {
        if index == 0 || self.term_at(index) == Some(term) {
            return;
        }
        self.truncate(index - 1);
        match self.runs.last_mut() {
            Some(run) if run.1 == term => run.0 = index,
            _ => self.runs.push((index, term)),
        }
    }

    fn append(&mut self, entries: &[Entry]) {
        entries.iter().for_each(|entry| self.insert(entry.index(), entry.term()));
    }
}

impl Logs {
    pub(super) fn keep(&mut self, now_us: u64) {
        if self.kept.last().is_none_or(|(_, logs)| *logs != self.newest) {
            self.kept.push((now_us, self.newest.clone()));
        }
    }

    pub(super) fn see(&mut self, seen: &Seen) {
        match seen {
            Seen::Booted { member, first, log, .. } => {
                self.is_reported = true;
                let known = self.newest.entry(*member).or_default();
                known.truncate(first.saturating_sub(1));
                known.append(log);
            }
            Seen::Persist { member, persist } => {
                if let Some(mark) = persist.snapshot {
                    let source = self.newest.values().find(|log| log.term_at(mark.index) == Some(mark.term)).cloned();
                    self.adopt(*member, source.unwrap_or_default(), mark.index);
                }
                self.newest.entry(*member).or_default().append(&persist.entries);
            }
            Seen::Stepped { status, .. } => self.newest.entry(status.id).or_default().commit = status.commit,
            Seen::Sent { message, .. } if !self.is_reported => self.derive(message),
            _ => {}
        }
    }

    fn derive(&mut self, message: &Message) {
        match message.r#type() {
            MessageType::MsgApp | MessageType::MsgHeartbeat => {
                let log = self.newest.entry(message.from()).or_default();
                if message.r#type() == MessageType::MsgApp && log.term_at(message.index()).is_none() {
                    log.insert(message.index(), message.log_term());
                }
                // A leader never replaces its own entries.
                for entry in &message.entries {
                    if log.term_at(entry.index()).is_none() || entry.term() == message.term() {
                        log.insert(entry.index(), entry.term());
                    }
                }
                log.commit = log.commit.max(message.commit());
                self.led.insert(message.term(), log.clone());
            }
            MessageType::MsgAppResp if !message.reject() => {
                if let Some(leader) = self.led.get(&message.term()).cloned() {
                    self.adopt(message.from(), leader, message.index());
                }
            }
            _ => {}
        }
    }

    /// The member's log equals `source` up to this index.
    fn adopt(&mut self, member: u64, mut source: Log, index: u64) {
        let log = self.newest.entry(member).or_default();
        log.commit = log.commit.max(source.commit.min(index));
        if log.term_at(index) != source.term_at(index) {
            source.truncate(index);
            log.runs = source.runs;
        }
    }
}
