//! A TCP relay before the peer port of each member, which cuts links between members or makes them slow.
//!
//! A cut link behaves like one that drops packets: its connections stall, and not even their end is passed on. All
//! members dial from the same address, so a relay learns the dialling member from the header `X-Server-From`.
//! etcd forwards keep-alives without it; the owner of such a connection is looked up in `/proc`. Other requests
//! without it, such as those for versions, pass a cut.

use crate::load;
use crate::servers::Ports;
use crate::streams::on_this_thread;
use futures_util::future::{join, select};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::{sleep, sleep_until};

/// The connections of a slow link take turns after at most this many bytes.
const CHUNK_BYTES: usize = 16_384;
/// By default, the kernel would queue many seconds of a narrow link's traffic in a relay's socket.
const RECEIVE_BUFFER_BYTES: u32 = 131_072;
/// How often a stalled connection checks whether its link is back.
const RETRANSMIT: Duration = Duration::from_millis(200);
const READ_AHEAD: Duration = Duration::from_millis(10);
const HEAD_BYTES: usize = 2_048;
const SERVER_FROM: &str = "\r\nx-server-from:";

/// Dropping it closes all ports and connections.
pub struct Relays {
    network: Shared,
    _stop: oneshot::Sender<()>,
}

/// The properties of each direction of each link.
#[derive(Clone, Copy)]
pub struct Slowness {
    pub latency: Duration,
    /// Each chunk is delayed by a random part of this, too. The order within a connection is kept.
    pub jitter: Duration,
    pub bytes_per_second: f64,
    /// If set, only the links of this member are slow.
    pub only_member: Option<usize>,
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Network>>);

#[derive(Default)]
struct Network {
    member_ids: Vec<u64>,
    pids: Vec<u32>,
    cut: BTreeSet<Link>,
    slowness: Option<Slowness>,
    /// When each link will have sent all that it was given.
    busy_until: BTreeMap<Link, Instant>,
    random: Cell<u64>,
}

/// The sender and the receiver. A dialling member may be unknown.
type Link = (Option<usize>, Option<usize>);

struct Connection {
    network: Shared,
    dialler_id: Cell<Option<u64>>,
    /// The member behind the relay.
    member: usize,
}

impl Relays {
    /// Starts a relay from each advertised port to its peer port, all on one new thread.
    pub fn start(ports: &[Ports]) -> Result<Relays, String> {
        let fail = |why: io::Error| format!("start a relay: {why}");
        let bind = |ports: &Ports| {
            let socket = socket()?;
            socket.set_reuseaddr(true)?;
            socket.bind(loopback(ports.advertised)).map(|()| socket)
        };
        let listeners = ports.iter().map(bind).collect::<io::Result<Vec<_>>>().map_err(fail)?;
        let (stop, stopped) = oneshot::channel();
        let relays = Relays { network: Shared::default(), _stop: stop };
        let (network, targets) = (relays.network.clone(), ports.to_vec());
        let serve = async move {
            for (member, listener) in listeners.into_iter().enumerate() {
                let listener = listener.listen(1024).map_err(fail)?;
                spawn_local(accept(listener, member, targets[member].peer, network.clone()));
            }
            let _ = stopped.await;
            Ok(())
        };
        std::thread::spawn(move || on_this_thread(serve).expect("the relays start"));
        Ok(relays)
    }

    /// Tells the ids of the members, which are known only after the bootstrap. Needed before a link is changed.
    pub fn identify(&self, member_ids: &[u64], pids: &[u32]) {
        let mut network = self.network.lock();
        (network.member_ids, network.pids) = (member_ids.to_vec(), pids.to_vec());
    }

    /// Cuts both directions of these links, and restores all others.
    pub fn cut_only(&self, links: impl IntoIterator<Item = (usize, usize)>) {
        let directions = |(one, other)| [(Some(one), Some(other)), (Some(other), Some(one))];
        self.network.lock().cut = links.into_iter().flat_map(directions).collect();
    }

    pub fn set_slowness(&self, slowness: Option<Slowness>) {
        self.network.lock().slowness = slowness;
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Network> {
        self.0.lock().expect("no holder of the lock panics")
    }
}

impl Network {
    fn slowness_of(&self, (from, to): Link) -> Option<Slowness> {
        self.slowness.filter(|slowness| [None, from, to].contains(&slowness.only_member))
    }
}

impl Connection {
    async fn relay(self, mut dialler: TcpStream, port: u16) -> io::Result<()> {
        // A handshake, or its refusal, takes a round trip.
        let slowness = self.network.lock().slowness_of((None, Some(self.member)));
        wait_for(Instant::now() + slowness.map_or(Duration::ZERO, |slowness| 2 * slowness.latency)).await;
        let mut member = socket()?.connect(loopback(port)).await?;
        dialler.set_nodelay(true)?;
        member.set_nodelay(true)?;
        let ((from_dialler, to_dialler), (from_member, to_member)) = (dialler.split(), member.split());
        select(pin!(self.pump(from_dialler, to_member, true)), pin!(self.pump(from_member, to_dialler, false))).await;
        Ok(())
    }

    /// Copies one direction until it ends.
    async fn pump(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, is_from_dialler: bool) {
        let (sender, mut in_flight) = mpsc::channel(1024);
        let send = async move {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let length = from.read(&mut buffer).await.unwrap_or(0);
                let chunk = buffer[..length].to_vec();
                if is_from_dialler && self.dialler_id.get().is_none() {
                    self.dialler_id.set(self.identify(&chunk, &from).await);
                }
                let (sent, arrives) = loop {
                    match self.schedule(is_from_dialler, length) {
                        Some(times) => break times,
                        None => sleep(RETRANSMIT).await,
                    }
                };
                // Reading ahead keeps the link busy although timers fire late.
                wait_for(sent - READ_AHEAD).await;
                // The empty chunk makes the end of a connection travel as long as data.
                if sender.send((arrives, chunk)).await.is_err() || length == 0 {
                    return;
                }
            }
        };
        let deliver = async move {
            while let Some((arrives, chunk)) = in_flight.recv().await {
                wait_for(arrives).await;
                if to.write_all(&chunk).await.is_err() {
                    return;
                }
            }
        };
        join(send, deliver).await;
    }

    async fn identify(&self, chunk: &[u8], dialler: &ReadHalf<'_>) -> Option<u64> {
        let named = server_from(chunk);
        if named.is_some() || !chunk.starts_with(b"POST /leases") || self.network.lock().cut.is_empty() {
            return named;
        }
        let (ends, pids) = ([dialler.peer_addr().ok()?, dialler.local_addr().ok()?], self.network.lock().pids.clone());
        let member = spawn_blocking(move || owner(ends, &pids)).await.ok()??;
        Some(self.network.lock().member_ids[member])
    }

    /// Returns when a chunk will have been sent, and when it arrives; `None` if its link is cut.
    fn schedule(&self, is_from_dialler: bool, bytes: usize) -> Option<(Instant, Instant)> {
        let (mut network, now) = (self.network.lock(), Instant::now());
        let dialler = network.member_ids.iter().position(|id| Some(*id) == self.dialler_id.get());
        let link = if is_from_dialler { (dialler, Some(self.member)) } else { (Some(self.member), dialler) };
        if network.cut.contains(&link) {
            return None;
        }
        let Some(slowness) = network.slowness_of(link) else { return Some((now, now)) };
        let jitter = slowness.jitter.mul_f64(load::step(&network.random) as f64 / u64::MAX as f64);
        let sent = network.busy_until.entry(link).or_insert(now);
        *sent = now.max(*sent) + Duration::from_secs_f64(bytes as f64 / slowness.bytes_per_second);
        Some((*sent, *sent + slowness.latency + jitter))
    }
}

async fn accept(listener: TcpListener, member: usize, port: u16, network: Shared) {
    loop {
        // A relay that stopped accepting would look like a partition.
        let (dialler, _) = listener.accept().await.expect("a relay accepts a connection");
        let connection = Connection { network: network.clone(), dialler_id: Cell::new(None), member };
        spawn_local(connection.relay(dialler, port));
    }
}

fn socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES).map(|()| socket)
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Does not sleep for less than the timer's resolution of 1 ms, which would limit the number of chunks per second.
async fn wait_for(moment: Instant) {
    if moment > Instant::now() + Duration::from_millis(1) {
        sleep_until(moment.into()).await;
    }
}

/// Finds the index of the process that has the first end of a connection. This takes tens of milliseconds.
fn owner(ends: [SocketAddr; 2], pids: &[u32]) -> Option<usize> {
    let [from, to] = ends.map(|address| format!(":{:04X}", address.port()));
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let mut rows = table.lines().filter(|row| row.contains(&from)).map(|row| Vec::from_iter(row.split_whitespace()));
    let inode = rows.find(|row| row[1].ends_with(&from) && row[2].ends_with(&to))?[9];
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    pids.iter().position(|pid| {
        let mut files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        files.any(|file| file.path().read_link().is_ok_and(|target| target == socket))
    })
}

/// Finds the sender's id in a chunk with the head of a request. Both servers write a head at once.
fn server_from(chunk: &[u8]) -> Option<u64> {
    let text = String::from_utf8_lossy(&chunk[..chunk.len().min(HEAD_BYTES)]).to_ascii_lowercase();
    let (value, _) = text.split_once(SERVER_FROM)?.1.split_once('\r')?;
    u64::from_str_radix(value.trim(), 16).ok()
}
