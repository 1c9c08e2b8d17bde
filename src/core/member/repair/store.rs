//! A member whose log is sound fetches a store from any peer, before it boots. It keeps its ID, its vote, and each
//! entry that it may have acknowledged.
//!
//! The store is that of a committed entry, so this is Raft's installation of a snapshot: the log stays if it has that
//! entry, and continues behind the entry otherwise. The member also adopts the peer's term. Without that, it could tell
//! a deposed leader that it has all entries up to the store's, and that leader would count them as its own.
//!
//! The body is a `MsgSnap` behind its length and CRC-32 (u32, little-endian), and then a [transfer](mvcc::transfer).

use std::io::{self, Read, Write};
use std::sync::Arc;

use lockstep_proto::raftpb::{self, HardState, Message, MessageType};
use prost::Message as _;

use super::files::Files;
use crate::member::boot;
use crate::member::driver::Snapshots;
use crate::member::membership::Membership;
use crate::member::raft::{SnapshotMeta, Status};
use crate::member::snapshot;
use crate::mvcc::read::Revision;
use crate::mvcc::{self, View};
use crate::wal::{self, SnapshotMark, Wal};

const MOST_HEAD_BYTES: u32 = 64 << 10;

/// What a member asks for.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct Question {
    /// The member's log cannot continue an older store.
    #[prost(uint64, tag = "1")]
    least_index: u64,
    /// A broken transfer has left the rows below this revision.
    #[prost(int64, tag = "2")]
    from_main: i64,
    #[prost(int64, tag = "3")]
    from_sub: i64,
    /// The member has neither voted nor followed a leader with this log.
    #[prost(bool, tag = "4")]
    pub(super) is_unused: bool,
}

/// A store that a member is ready to give.
pub struct StoreTransfer {
    view: Arc<View>,
    term: u64,
    from: Revision,
}

/// The log of a member that fetches a store.
pub struct Fetcher {
    wal: Wal,
    mark: SnapshotMark,
    files: Files,
    snapshots: Arc<Snapshots>,
}

impl Question {
    /// `status` must be read after `view`. The error says why this member cannot give a store now.
    pub fn grant(&self, view: Arc<View>, status: &Status) -> Result<StoreTransfer, &'static str> {
        if view.known_damage() > 0 {
            return Err("its own store is damaged");
        }
        // A status that knows the entry as committed has at least the term in which that happened.
        if !(self.least_index.max(1)..=status.commit).contains(&view.applied_index()) {
            return Err("it is catching up");
        }
        Ok(StoreTransfer { view, term: status.term, from: Revision { main: self.from_main, sub: self.from_sub } })
    }
}

impl StoreTransfer {
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let view = &*self.view;
        let conf_state = Some(Membership::load(view).map_err(io::Error::other)?.conf_state());
        let metadata =
            raftpb::SnapshotMetadata { conf_state, index: Some(view.applied_index()), term: Some(view.term()) };
        let head = Message {
            r#type: Some(MessageType::MsgSnap as i32),
            term: Some(self.term),
            snapshot: Some(raftpb::Snapshot { data: None, metadata: Some(metadata) }),
            ..Message::default()
        };
        let head = head.encode_to_vec();
        out.write_all([head.len() as u32, crc32fast::hash(&head)].map(u32::to_le_bytes).as_flattened())?;
        out.write_all(&head)?;
        crate::mvcc::transfer::send(view, self.from, out)
    }
}

impl Fetcher {
    /// Fails if the log is not sound either.
    pub fn open(files: Files, options: wal::Options) -> Result<Fetcher, boot::Error> {
        if !Wal::exists(&*files.wal_disk, &files.wal_dir)? {
            return Err(boot::Error::LogMissing(files.wal_dir));
        }
        let (wal, log) = Wal::open(files.wal_disk.clone(), &files.wal_dir, options, u64::MAX)?;
        let snapshots = Arc::new(Snapshots::new(files.disk.clone(), mvcc::Options::default()));
        Ok(Fetcher { wal, mark: log.snapshot, files, snapshots })
    }

    pub(crate) fn owner(&self) -> wal::Metadata {
        self.wal.metadata()
    }

    pub fn question(&self) -> Question {
        let (first, from) = (self.wal.first_index(), self.snapshots.wanted().unwrap_or_default());
        let least_index = if first == self.mark.index + 1 { self.mark.index } else { first };
        let state = self.wal.hard_state();
        let is_unused = state.term() <= 1 && state.vote() == 0;
        Question { least_index, from_main: from.main, from_sub: from.sub, is_unused }
    }

    /// Receives a store, and puts it in place. Returns the index of its entry. The damaged store is put aside, but
    /// displaces an earlier one only with `keeps_old`. After a crash at any point, the next boot succeeds or finds the
    /// store damaged again.
    pub fn receive(&mut self, body: &mut dyn Read, keeps_old: bool) -> io::Result<u64> {
        let head = read_head(body)?;
        let SnapshotMeta { index, term, .. } = SnapshotMeta::of(&head).ok_or_else(|| invalid("it has no position"))?;
        let (own, peer_term) = (self.wal.hard_state(), head.term());
        if !(self.question().least_index.max(1)..u64::MAX).contains(&index) || !(1..=peer_term).contains(&term) {
            return Err(invalid("the log cannot continue it"));
        }
        let has_entry = match index {
            _ if index > self.wal.last_index() => false,
            _ if index < self.wal.first_index() => self.mark.term == term,
            _ => self.wal.term(index).map_err(io::Error::other)? == term,
        };
        if !has_entry && index <= own.commit() {
            return Err(invalid("it contradicts a committed entry of the log"));
        }
        if keeps_old {
            self.files.make_room()?;
        }
        let turn = self.snapshots.take_turn().expect("one store is received at a time");
        drop(turn.transfer(Box::new(head), body)?);
        // A store that seems empty may have lost its only commit.
        if keeps_old || !self.files.has_store_aside()? {
            self.files.put_store_aside()?;
        }
        if peer_term > own.term() && !mutation!(FetchedStoreKeepsTerm) {
            let adopted = HardState { term: Some(peer_term), vote: Some(0), ..own };
            self.wal.append(Some(&adopted), &[]).and_then(|()| self.wal.sync()).map_err(io::Error::other)?;
        }
        if !has_entry || mutation!(FetchedStoreCutsLog) {
            self.mark = SnapshotMark { index, term };
            self.wal.append_snapshot(self.mark).and_then(|()| self.wal.sync()).map_err(io::Error::other)?;
        }
        snapshot::put_in_place(&*self.files.disk, index).map(|()| index)
    }
}

fn read_head(body: &mut dyn Read) -> io::Result<Message> {
    let (mut len, mut checksum) = ([0; 4], [0; 4]);
    body.read_exact(&mut len).and_then(|()| body.read_exact(&mut checksum))?;
    let mut head = vec![0; u32::from_le_bytes(len).min(MOST_HEAD_BYTES) as usize];
    body.read_exact(&mut head)?;
    if crc32fast::hash(&head) != u32::from_le_bytes(checksum) {
        return Err(invalid("its checksum is wrong"));
    }
    Message::decode(&head[..]).map_err(io::Error::other)
}

fn invalid(why: &str) -> io::Error {
    io::Error::other(format!("the peer's store is of no use: {why}"))
}
