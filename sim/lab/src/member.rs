//! The state of one member: its ports, its process, and the faults that it suffers.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::SendRequest;
use lockstep_host::net::port;
use lockstep_sim::knobs::Knobs;
use tokio::net::{TcpListener, TcpSocket};
use tonic::transport::Channel;

use crate::disk::Disk;
use crate::process::Process;
use crate::setup::Setup;

/// A connection to a member's peer port.
pub(crate) type Upstream = SendRequest<Full<Bytes>>;

pub(crate) struct Member {
    pub number: u64,
    /// The id that the cluster has given it.
    pub id: Cell<u64>,
    pub place: Cell<Place>,
    /// For the flags of its next start.
    pub knobs: RefCell<Knobs>,
    pub has_replica_flag: Cell<bool>,
    pub client_url: String,
    /// Only in a run with a command.
    pub client_relay: Option<ClientRelay>,
    /// Where the member listens for peers.
    pub peer_url: String,
    /// What it advertises.
    pub relay_url: String,
    pub relay: TcpListener,
    pub idle_upstreams: RefCell<Vec<Upstream>>,
    /// From [`port::reserve`].
    _ports: [TcpSocket; 2],
    pub process: RefCell<Option<Rc<Process>>>,
    /// A fault keeps it down.
    pub is_held: Cell<bool>,
    /// Its process may end by itself, because it cannot reach its new cluster.
    pub is_joining: Cell<bool>,
    /// The same, because its removal was requested.
    pub may_be_removed: Cell<bool>,
    /// Why it has ended by itself after that request. Only a removal excuses this.
    pub early_end: Cell<Option<String>>,
    pub client_cuts: Cell<u64>,
    pub disk: Disk,
    pub connection: Connection,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Spare,
    Learner,
    Voter,
    Gone,
}

pub(crate) struct ClientRelay {
    pub address: SocketAddr,
    pub member: SocketAddr,
    _port: TcpSocket,
}

#[derive(Default)]
pub(crate) struct Connection {
    pub channel: RefCell<Option<Channel>>,
    /// By user.
    pub tokens: RefCell<BTreeMap<&'static str, String>>,
}

impl Member {
    pub(crate) fn new(number: u64, knobs: &Knobs, setup: &Setup) -> io::Result<Member> {
        let is_spare = number > knobs.members;
        let scheme = if setup.tls { "https" } else { "http" };
        let reserve = || port::reserve().map(|(address, socket)| (format!("{scheme}://{address}"), socket));
        let ((client_url, client), (peer_url, peer), (relay_url, relay)) = (reserve()?, reserve()?, reserve()?);
        Ok(Member {
            number,
            id: Cell::new(0),
            place: Cell::new(if is_spare { Place::Spare } else { Place::Voter }),
            knobs: RefCell::new(knobs.clone()),
            has_replica_flag: Cell::new(false),
            client_url,
            client_relay: setup.command.run.as_ref().map(|_| ClientRelay::to(client.local_addr()?)).transpose()?,
            peer_url,
            relay_url,
            relay: relay.listen(1_024)?,
            idle_upstreams: RefCell::default(),
            _ports: [client, peer],
            process: RefCell::new(None),
            is_held: Cell::new(false),
            is_joining: Cell::new(is_spare),
            may_be_removed: Cell::new(false),
            early_end: Cell::new(None),
            client_cuts: Cell::new(0),
            disk: Disk::default(),
            connection: Connection::default(),
        })
    }

    /// Clients that ask for the members' URLs must get to the relays, too.
    pub(crate) fn advertised_url(&self) -> String {
        match (&self.client_relay, self.client_url.split_once("://")) {
            (Some(relay), Some((scheme, _))) => format!("{scheme}://{}", relay.address),
            _ => self.client_url.clone(),
        }
    }

    pub(crate) fn belongs(&self) -> bool {
        matches!(self.place.get(), Place::Voter | Place::Learner)
    }
}

impl ClientRelay {
    fn to(member: SocketAddr) -> io::Result<ClientRelay> {
        let (address, _port) = port::reserve()?;
        Ok(ClientRelay { address, member, _port })
    }
}
