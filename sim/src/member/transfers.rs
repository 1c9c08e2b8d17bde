//! Both ends of the transfer of a snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockstep_core::member::driver::{ToConsensus, Turn, unless_diverged};
use lockstep_core::member::raft::{Input, SnapshotMeta};
use lockstep_core::member::snapshot;
use lockstep_core::mvcc::read::Revision;
use lockstep_core::mvcc::{View, transfer};
use lockstep_core::sometimes;
use lockstep_proto::raftpb::Message;

use super::{Event, Process, SimMember};

#[derive(Default)]
pub(super) struct Transfers {
    /// From which revision on a peer wants rows, after a transfer to it broke off.
    wanted_by: BTreeMap<u64, Revision>,
    /// The view of the newest snapshot that is on its way to each peer.
    sending: BTreeMap<u64, Arc<View>>,
    receiving: Option<Turn>,
}

impl SimMember {
    /// A `MsgSnap` then leaves without its snapshot, which [`SimMember::add_snapshot`] reads later.
    pub(crate) fn with_slow_transfers(self, has_slow_transfers: bool) -> SimMember {
        SimMember { has_slow_transfers, ..self }
    }

    /// Returns false if this sender cannot read the snapshot of the message any more.
    pub(crate) fn add_snapshot(&mut self, message: &mut Message) -> bool {
        !self.has_slow_transfers || self.process.as_mut().is_some_and(|process| process.transfers.read(message))
    }

    /// Returns false if it is the turn of another snapshot.
    pub(crate) fn begin_transfer(&mut self) -> bool {
        let Some(process) = &mut self.process else { return false };
        let Some(turn) = process.snapshots.take_turn() else { return false };
        process.transfers.receiving = Some(turn);
        true
    }

    pub(crate) fn end_transfer(&mut self) {
        self.run(|process, _| process.transfers.receiving = None);
    }

    /// A snapshot begins to arrive, and breaks off after two thirds. Returns from where the next one has to send rows.
    pub(crate) fn receive_part_of_snapshot(&mut self, message: &Message) -> Option<Revision> {
        let snapshots = self.process.as_ref()?.snapshots.clone();
        let (turn, body) = (snapshots.take_turn()?, message.snapshot.as_ref()?.data());
        sometimes!("transfer of a snapshot broke off");
        let error = turn.transfer(Box::new(message.clone()), &mut &body[..body.len() * 2 / 3]).err()?;
        if self.disk.crashed() {
            self.die(error.to_string());
        }
        snapshots.wanted()
    }

    /// The next snapshot for `to` leaves out the rows below `from`.
    pub(crate) fn resume_snapshot(&mut self, to: u64, from: Revision) {
        self.run(|process, _| _ = process.transfers.wanted_by.insert(to, from));
    }

    /// Receives a snapshot. It is written to the disk, in Lockstep's format, before consensus gets the message.
    pub(super) fn receive_snapshot(&mut self, mut message: Box<Message>) {
        let commit = self.status().map_or(0, |status| status.commit);
        let Some(process) = &mut self.process else { return };
        let sender = message.from();
        let body = message.snapshot.as_mut().and_then(|snapshot| snapshot.data.take()).unwrap_or_default();
        let received = process.snapshots.take_turn().map(|turn| match body.starts_with(&transfer::MAGIC) {
            true => turn.transfer(message, &mut &body[..]),
            false => turn.store(message, &body, body.len() as u64, None),
        });
        let own = &process.view;
        let compare = |it| if self.has_replica_flag { unless_diverged(it, own, commit) } else { Ok(Some(it)) };
        let received = received.map(|stored| stored.and_then(compare));
        let ok = matches!(received, Some(Ok(_)));
        match received {
            Some(Ok(Some(received))) => process.to_consensus.push(ToConsensus::Snapshot(received)),
            Some(Ok(None)) => return self.die("the snapshot lacks writes that this replica has".to_owned()),
            Some(Err(error)) if self.disk.crashed() => return self.die(error.to_string()),
            Some(Err(_)) | None => sometimes!("received snapshot could not be taken"),
        }
        self.events.push(Event::SnapshotEnded { sender, ok });
    }
}

impl Process {
    /// Prepares a message for the network. Drops a `MsgSnap` whose snapshot is no longer kept.
    pub(super) fn prepare(&mut self, mut message: Message, is_slow: bool) -> Option<Message> {
        let Some(meta) = SnapshotMeta::of(&message) else { return Some(message) };
        if let Some(view) = self.snapshots.view(meta.index) {
            self.transfers.sending.insert(message.to(), view);
            if is_slow || self.transfers.read(&mut message) {
                return Some(message);
            }
        }
        self.input(Input::SnapshotSent { to: message.to(), ok: false });
        None
    }
}

impl Transfers {
    fn read(&mut self, message: &mut Message) -> bool {
        let (to, index) = (message.to(), SnapshotMeta::of(message).map_or(0, |meta| meta.index));
        let Some((_, view)) = self.sending.extract_if(to..=to, |_, view| view.applied_index() == index).next() else {
            return false;
        };
        let from = self.wanted_by.remove(&to).unwrap_or_default();
        let mut body = Vec::new();
        // One snapshot of four is an etcd database, as between different releases.
        let is_read = match index % 4 {
            0 => snapshot::write(&view, &mut body).is_ok(),
            _ => lockstep_core::mvcc::transfer::send(&view, from, &mut body).is_ok(),
        };
        message.snapshot.get_or_insert_default().data = Some(body.into());
        is_read
    }
}
