//! A TCP relay before the peer port of each member, which cuts links between members or makes them slow.
//!
//! A cut link behaves like one that drops packets: its connections stall, and not even their end is passed on. All
//! members dial from the same address, so a relay learns the dialling member from the header `X-Server-From`. A
//! connection is not cut before one of its requests has that header.

use crate::load;
use crate::servers::Ports;
use crate::streams::on_this_thread;
use futures_util::future::{join, select};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;
use tokio::time::sleep_until;

/// The connections of a slow link take turns after at most this many bytes.
const CHUNK_BYTES: usize = 16_384;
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
}

#[derive(Clone, Default)]
struct Shared(Arc<Mutex<Network>>);

#[derive(Default)]
struct Network {
    member_ids: Vec<u64>,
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
    /// Starts the relays on a thread of their own. Returns them with the ports that the members must use.
    pub fn start(members: usize) -> Result<(Relays, Vec<Ports>), String> {
        let fail = |why: io::Error| format!("start a relay: {why}");
        let listeners = (0..members).map(|_| std::net::TcpListener::bind("127.0.0.1:0"));
        let listeners = listeners.collect::<io::Result<Vec<_>>>().map_err(fail)?;
        let mut ports = Ports::free(members)?;
        for (ports, listener) in ports.iter_mut().zip(&listeners) {
            listener.set_nonblocking(true).map_err(fail)?;
            ports.advertised = listener.local_addr().map_err(fail)?.port();
        }
        let (stop, stopped) = oneshot::channel();
        let relays = Relays { network: Shared::default(), _stop: stop };
        let (network, targets) = (relays.network.clone(), ports.clone());
        let serve = async move {
            for (member, listener) in listeners.into_iter().enumerate() {
                let listener = TcpListener::from_std(listener).map_err(fail)?;
                spawn_local(accept(listener, member, targets[member].peer, network.clone()));
            }
            let _ = stopped.await;
            Ok(())
        };
        std::thread::spawn(move || on_this_thread(serve).expect("the relays start"));
        Ok((relays, ports))
    }

    /// Tells the ids of the members, which are known only after the bootstrap. Needed before a link is changed.
    pub fn identify(&self, member_ids: &[u64]) {
        self.network.lock().member_ids = member_ids.to_vec();
    }

    /// Cuts both directions of a link, for good.
    pub fn cut(&self, one: usize, other: usize) {
        self.network.lock().cut.extend([(Some(one), Some(other)), (Some(other), Some(one))]);
    }

    pub fn slow_down(&self, slowness: Slowness) {
        self.network.lock().slowness = Some(slowness);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Network> {
        self.0.lock().expect("no holder of the lock panics")
    }
}

impl Connection {
    async fn relay(self, mut dialler: TcpStream, port: u16) -> io::Result<()> {
        let mut member = TcpStream::connect(("127.0.0.1", port)).await?;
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
                    self.dialler_id.set(server_from(&chunk));
                }
                let Some((sent, arrives)) = self.schedule(is_from_dialler, length) else {
                    return std::future::pending().await;
                };
                wait_for(sent).await;
                if length == 0 || sender.send((arrives, chunk)).await.is_err() {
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

    /// Returns when a chunk will have been sent, and when it arrives; `None` if its link is cut.
    fn schedule(&self, is_from_dialler: bool, bytes: usize) -> Option<(Instant, Instant)> {
        let (mut network, now) = (self.network.lock(), Instant::now());
        let dialler = network.member_ids.iter().position(|id| Some(*id) == self.dialler_id.get());
        let link = if is_from_dialler { (dialler, Some(self.member)) } else { (Some(self.member), dialler) };
        if network.cut.contains(&link) {
            return None;
        }
        let Some(slowness) = network.slowness else { return Some((now, now)) };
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

/// Does not sleep for less than the timer's resolution of 1 ms, which would limit the number of chunks per second.
async fn wait_for(moment: Instant) {
    if moment > Instant::now() + Duration::from_millis(1) {
        sleep_until(moment.into()).await;
    }
}

/// Finds the sender's id in a chunk with the head of a request. Both servers write a head at once.
fn server_from(chunk: &[u8]) -> Option<u64> {
    let text = String::from_utf8_lossy(chunk).to_ascii_lowercase();
    let (value, _) = text.split_once(SERVER_FROM)?.1.split_once('\r')?;
    u64::from_str_radix(value.trim(), 16).ok()
}
