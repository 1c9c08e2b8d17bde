//! The logs of three echo servers, with the messages that Raft needs for a write or a read, and nothing else: no terms,
//! no checksums, no elections, no store.
//!
//! A member collects its requests in batches. A follower sends a batch to the leader. The leader sends each batch to
//! both followers, and all three write it to their logs. When two of them have synced it, the member that has received
//! the requests answers them.
//!
//! For a batch of reads, a member asks its peers, and waits for the first reply. The only peer of a follower is the
//! leader.
//!
//! A message is a length and so many bytes: a batch, which has at least four, or one of the signals below.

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

/// "The next batch is synced" on its way to the leader, and "your next batch is committed" on its way to a follower.
const DONE: &[u8] = b"";
const ASK: &[u8] = b"?";
const REPLY: &[u8] = b"!";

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
    /// Reads for which the peers have not been asked yet, and the batches of those that wait for a reply.
    reads: Vec<oneshot::Sender<()>>,
    asked: VecDeque<Vec<oneshot::Sender<()>>>,
    /// How many replies each member has sent.
    replies: [u64; 3],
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
        // The length keeps a batch from looking like a signal.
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

    /// The receiver gets a message when a peer has replied to a question that was sent after this call.
    pub fn read(&self) -> oneshot::Receiver<()> {
        let (confirmed, receiver) = oneshot::channel();
        let mut state = self.state();
        state.reads.push(confirmed);
        if state.reads.len() == 1 {
            let member = self.clone();
            tokio::spawn(async move { member.state().ask() });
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
            reads: Vec::new(),
            asked: VecDeque::new(),
            replies: [0; 3],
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
            if state.leads() { state.has_synced(0) } else { state.send(1, DONE.into()) }
        });
    }

    async fn receive(self, peer: usize, from: OwnedReadHalf) -> io::Result<()> {
        let mut from = BufReader::with_capacity(256 << 10, from);
        loop {
            let mut message = vec![0; from.read_u32().await? as usize];
            from.read_exact(&mut message).await?;
            let mut state = self.state();
            match &message[..] {
                DONE if state.leads() => state.has_synced(peer),
                DONE => state.answer(),
                ASK => state.send(peer, REPLY.into()),
                REPLY => state.has_replied(peer),
                _ => self.append(&mut state, peer, message.into()),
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
            follower => self.send(follower, DONE.into()),
        }
    }

    fn answer(&mut self) {
        wake(self.proposed.pop_front().expect("a batch is proposed before it is committed"));
    }

    fn ask(&mut self) {
        self.asked.push_back(std::mem::take(&mut self.reads));
        (1..=self.peers.len()).for_each(|peer| self.send(peer, ASK.into()));
    }

    fn has_replied(&mut self, peer: usize) {
        let is_first = self.replies.iter().all(|replies| *replies <= self.replies[peer]);
        self.replies[peer] += 1;
        if is_first {
            wake(self.asked.pop_front().expect("a peer is asked before it replies"));
        }
    }
}

fn wake(requests: Vec<oneshot::Sender<()>>) {
    for request in requests {
        // The client may have left.
        let _ = request.send(());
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
