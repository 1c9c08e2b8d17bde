//! The logs of three echo servers, with the messages that Raft needs for a write, and nothing else: no terms, no
//! checksums, no elections, no store.
//!
//! A member collects its requests in batches. A follower sends a batch to the leader. The leader sends each batch to
//! both followers, and all three write it to their logs. When two of them have synced it, the member that has received
//! the requests answers them.
//!
//! A message is a length and so many bytes of a batch. An empty one means "the next batch is synced" on its way to the
//! leader, and "your next batch is committed" on its way to a follower.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::{BufMut, Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;

use super::log::Log;

/// One of the three servers. Clones share their state.
#[derive(Clone)]
pub struct Member(Arc<Mutex<State>>);

/// Members have numbers from their own point of view: 0 is this member, and the others are its peers.
struct State {
    log: Log,
    /// The leader has two peers, and a follower one.
    peers: Vec<UnboundedSender<Bytes>>,
    batch: BytesMut,
    waiting: Vec<oneshot::Sender<()>>,
    /// The requests of this member's batches that are not committed yet.
    proposed: VecDeque<Vec<oneshot::Sender<()>>>,
    /// On the leader: the members that have proposed the batches which are not committed yet.
    origins: VecDeque<usize>,
    /// On the leader: how many batches each member has synced, and how many are committed.
    synced: [u64; 3],
    committed: u64,
}

impl Member {
    /// Waits for two followers.
    pub async fn lead(log: Log, listener: TcpListener) -> io::Result<Member> {
        Member::start(log, vec![listener.accept().await?.0, listener.accept().await?.0])
    }

    pub async fn follow(log: Log, leader: &str) -> io::Result<Member> {
        Member::start(log, vec![TcpStream::connect(leader).await?])
    }

    /// The receiver gets a message when the request is on the disks of two members.
    pub fn write(&self, request: Bytes) -> oneshot::Receiver<()> {
        let (committed, receiver) = oneshot::channel();
        let mut state = self.state();
        // The length keeps a batch of empty requests from being empty.
        state.batch.put_u32(request.len() as u32);
        state.batch.put(request);
        state.waiting.push(committed);
        if state.waiting.len() == 1 {
            let member = self.clone();
            // The task runs after those of the connections, which add their requests first.
            tokio::spawn(async move { member.propose() });
        }
        receiver
    }

    fn start(log: Log, peers: Vec<TcpStream>) -> io::Result<Member> {
        let member = Member(Arc::new(Mutex::new(State {
            log,
            peers: Vec::new(),
            batch: BytesMut::new(),
            waiting: Vec::new(),
            proposed: VecDeque::new(),
            origins: VecDeque::new(),
            synced: [0; 3],
            committed: 0,
        })));
        for (number, socket) in (1..).zip(peers) {
            socket.set_nodelay(true)?;
            let ((from, to), (sender, messages)) = (socket.into_split(), unbounded_channel());
            member.state().peers.push(sender);
            tokio::spawn(send(messages, to));
            tokio::spawn(member.clone().receive(number, from));
        }
        Ok(member)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nothing panics with the lock")
    }

    fn propose(&self) {
        let mut state = self.state();
        let (batch, waiting) = (state.batch.split().freeze(), std::mem::take(&mut state.waiting));
        state.proposed.push_back(waiting);
        if state.leads() { self.append(&mut state, 0, batch) } else { state.send(1, batch) }
    }

    fn append(&self, state: &mut State, origin: usize, batch: Bytes) {
        if state.leads() {
            state.origins.push_back(origin);
            (1..=2).for_each(|follower| state.send(follower, batch.clone()));
        }
        let (member, written) = (self.clone(), state.log.write(batch));
        tokio::spawn(async move {
            written.await.expect("the log is written until this process ends");
            let mut state = member.state();
            if state.leads() { state.has_synced(0) } else { state.send(1, Bytes::new()) }
        });
    }

    async fn receive(self, peer: usize, from: OwnedReadHalf) -> io::Result<()> {
        let mut from = BufReader::with_capacity(256 << 10, from);
        loop {
            let mut batch = vec![0; from.read_u32().await? as usize];
            from.read_exact(&mut batch).await?;
            let mut state = self.state();
            match (batch.is_empty(), state.leads()) {
                (false, _) => self.append(&mut state, peer, batch.into()),
                (true, true) => state.has_synced(peer),
                (true, false) => state.answer(),
            }
        }
    }
}

impl State {
    fn leads(&self) -> bool {
        self.peers.len() == 2
    }

    fn send(&self, peer: usize, message: Bytes) {
        // The peer may have been stopped before this member.
        let _ = self.peers[peer - 1].send(message);
    }

    fn has_synced(&mut self, member: usize) {
        self.synced[member] += 1;
        if self.synced.iter().filter(|batches| **batches > self.committed).count() < 2 {
            return;
        }
        self.committed += 1;
        match self.origins.pop_front().expect("a batch is appended before it is synced") {
            0 => self.answer(),
            follower => self.send(follower, Bytes::new()),
        }
    }

    fn answer(&mut self) {
        for committed in self.proposed.pop_front().expect("a batch is proposed before it is committed") {
            // The client may have left.
            let _ = committed.send(());
        }
    }
}

/// Sends all messages that wait with one write.
async fn send(mut messages: UnboundedReceiver<Bytes>, mut to: OwnedWriteHalf) -> io::Result<()> {
    let (mut waiting, mut buffer) = (Vec::new(), BytesMut::new());
    while messages.recv_many(&mut waiting, usize::MAX).await > 0 {
        for message in waiting.drain(..) {
            buffer.put_u32(message.len() as u32);
            buffer.put(message);
        }
        to.write_all_buf(&mut buffer).await?;
    }
    Ok(())
}
