//! The members behind the gateway: which one gets the next connection, and which ones have failed.
//!
//! The order is that of DNS records: the lowest priority first, and within a priority more connections for higher
//! weights. Members from `--endpoints` take turns. A member that cannot be reached gets no connections until it can be
//! reached again, which is tried every `--retry-delay`. If no member is left, those that have failed are tried for each
//! client.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use lockstep_host::net::dialer::{Address, Dialer, Socket};
use lockstep_host::net::srv::Record;
use lockstep_host::net::stream::Stream;
use lockstep_host::net::tls::Protocol;
use tracing::{info, warn};

use crate::command::shown;

/// A member that does not answer within this time has failed. The client waits for the next one meanwhile.
const DIAL_LIMIT: Duration = Duration::from_secs(2);

pub(super) struct Remote {
    pub address: Address,
    priority: u16,
    weight: u16,
    has_failed: AtomicBool,
}

pub(super) struct Remotes {
    all: Vec<Remote>,
    retry_delay: Duration,
    /// The number of connections so far.
    turn: AtomicUsize,
}

impl Remote {
    pub(super) fn new(record: &Record) -> Remote {
        let target = &record.target;
        let host = if target.contains(':') { format!("[{target}]") } else { target.clone() };
        let socket = Socket::Tcp(format!("{host}:{}", record.port));
        Remote {
            address: Address { socket, is_tls: false },
            priority: record.priority,
            weight: record.weight,
            has_failed: AtomicBool::new(false),
        }
    }

    async fn dial(&self) -> Result<Stream, String> {
        let dialer = Dialer { timeout: Some(DIAL_LIMIT), ..Dialer::default() };
        // Without TLS, the protocol has no effect.
        dialer.dial(&self.address, Protocol::Http2).await.map_err(|error| error.to_string())
    }
}

impl Remotes {
    pub(super) fn new(all: Vec<Remote>, retry_delay: Duration) -> Remotes {
        Remotes { all, retry_delay, turn: AtomicUsize::new(0) }
    }

    /// Opens a connection to the first member that can be reached.
    pub(super) async fn connect(&self) -> Option<Stream> {
        for remote in self.order() {
            match remote.dial().await {
                Ok(stream) => {
                    self.reached(remote);
                    return Some(stream);
                }
                Err(error) => {
                    if !remote.has_failed.swap(true, Ordering::Relaxed) {
                        let (address, interval) = (remote.address.shown(), shown(self.retry_delay));
                        warn!(address, interval, error, "deactivated endpoint");
                    }
                }
            }
        }
        None
    }

    /// Tries the members that have failed, again and again.
    pub(super) async fn reactivate(self: Arc<Remotes>) {
        loop {
            tokio::time::sleep(self.retry_delay).await;
            for at in 0..self.all.len() {
                if self.all[at].has_failed.load(Ordering::Relaxed) {
                    tokio::spawn(self.clone().retry(at));
                }
            }
        }
    }

    async fn retry(self: Arc<Remotes>, at: usize) {
        let remote = &self.all[at];
        match remote.dial().await {
            Ok(_) => self.reached(remote),
            Err(error) => {
                let (address, interval) = (remote.address.shown(), shown(self.retry_delay));
                warn!(address, interval, error, "failed to activate endpoint (stay inactive for another interval)");
            }
        }
    }

    fn reached(&self, remote: &Remote) {
        if remote.has_failed.swap(false, Ordering::Relaxed) {
            info!(address = remote.address.shown(), "activated");
        }
    }

    /// The members in the order in which they are tried for the next client.
    fn order(&self) -> Vec<&Remote> {
        let mut order: Vec<_> = self.all.iter().map(|remote| (remote, remote.rank())).collect();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % order.len();
        order.rotate_left(turn);
        // The sort is stable, so members with the same rank take turns.
        order.sort_by(|(_, a), (_, b)| a.partial_cmp(b).expect("a rank is a number"));
        order.into_iter().map(|(remote, _)| remote).collect()
    }
}

impl Remote {
    /// Lower ranks come first. Within a priority, the rank is random, and a member with twice the weight comes first
    /// twice as often. A member without a weight comes after those that have one.
    fn rank(&self) -> (bool, u16, f64) {
        // Above 0, and at most 1.
        let random = (RandomState::new().build_hasher().finish() >> 11) as f64 + 1.0;
        let random = random / (1_u64 << 53) as f64;
        let rank = if self.weight == 0 { f64::INFINITY } else { -random.ln() / f64::from(self.weight) };
        (self.has_failed.load(Ordering::Relaxed), self.priority, rank)
    }
}
