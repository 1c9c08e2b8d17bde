//! Runs members inside a program or a test, each on threads of its own.
//!
//! An embedded member handles no signals, reads no `ETCD_*` variables, and never ends the process. It logs through
//! `tracing`, if the program has a subscriber. It raises the soft limit of open files. Each member has its own
//! metrics, status page, limits for clients, audit log and traces, and frees them when it stops.
//!
//! A fatal error ends only its member, unless the program is built with `panic = "abort"`. Stopping a member ends its
//! threads, except for one that is blocked on its audit file. After a restart, the metrics begin at zero. Give each
//! member its own `audit-log` file.
//!
//! The members share what belongs to the process: the log, the limit of open files, and the metrics `process_*` and
//! `os_fd_*`. Flags for the log, and `enable-pprof`, `memory-mlock`, `proxy` and `config-file` are refused.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use lockstep_host::net::port;
use lockstep_host::net::url::strings;
use parking_lot::{Condvar, Mutex};
use tokio::net::TcpSocket;
use tokio::sync::watch;

use super::context::Context;
use super::owner::{Link, Owner};
use super::run::{Stopped, run_for};
use crate::config::{self, Config, Stop};

/// How long a stopped member may take to close its files.
const CLOSE_LIMIT: Duration = Duration::from_secs(30);
/// Flags that would act on the whole process, or in place of all others.
const REFUSED: [&str; 6] = ["config-file", "proxy", "log-level", "log-outputs", "log-format", "enable-log-rotation"];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

/// The settings of a member. It can start this member again after a stop, with the same ports.
#[derive(Clone, Debug)]
pub struct Builder {
    flags: BTreeMap<String, String>,
    /// From [`port::reserve`].
    ports: Arc<[TcpSocket; 2]>,
}

/// A running member. Dropping it stops the member, and waits for that.
#[derive(Debug)]
pub struct Member {
    client_urls: Vec<String>,
    peer_urls: Vec<String>,
    end: watch::Sender<Option<Result<(), String>>>,
    state: Arc<Shared>,
    _ports: Arc<[TcpSocket; 2]>,
}

#[derive(Debug, Default)]
struct Shared(Mutex<State>, Condvar);

#[derive(Debug, Default)]
enum State {
    #[default]
    Starting,
    Ready,
    Ended(Result<(), Error>),
}

impl Builder {
    /// A cluster of one member, on two free ports of 127.0.0.1.
    pub fn new(data_dir: impl AsRef<Path>) -> Result<Builder, Error> {
        let data_dir =
            data_dir.as_ref().to_str().ok_or_else(|| Error("the data directory's name is not UTF-8".into()))?;
        let reserve = || match port::reserve() {
            Ok((address, socket)) => Ok((format!("http://{address}"), socket)),
            Err(error) => Err(Error(format!("cannot bind a port of 127.0.0.1: {error}"))),
        };
        let ((client_url, client), (peer_url, peer)) = (reserve()?, reserve()?);
        let builder = Builder { flags: BTreeMap::new(), ports: Arc::new([client, peer]) }.flag("name", "embedded");
        Ok(builder.flag("data-dir", data_dir).flag("listen-client-urls", client_url).flag("listen-peer-urls", peer_url))
    }

    /// The members `m1`, `m2` … of one cluster, with data directories of these names in `folder`. Their ports become
    /// part of their data, so a cluster that outlives the program needs fixed URLs as flags.
    pub fn cluster(folder: impl AsRef<Path>, members: usize) -> Result<Vec<Builder>, Error> {
        let named = |name: String| Ok(Builder::new(folder.as_ref().join(&name))?.flag("name", name));
        let builders = (1..=members).map(|number| named(format!("m{number}"))).collect::<Result<Vec<_>, Error>>()?;
        let peers =
            builders.iter().map(|Builder { flags, .. }| format!("{}={}", flags["name"], flags["listen-peer-urls"]));
        let peers = peers.collect::<Vec<_>>().join(",");
        Ok(builders.into_iter().map(|builder| builder.flag("initial-cluster", &peers)).collect())
    }

    /// Sets a flag of `lockstepd`. The advertised URLs are those that the member listens on, unless they are set.
    pub fn flag(mut self, name: &str, value: impl ToString) -> Builder {
        self.flags.insert(name.trim_start_matches('-').to_owned(), value.to_string());
        self
    }

    /// Checks the flags, and returns at once. [`Member::wait_until_ready`] reports what fails later.
    pub fn start(&self) -> Result<Member, Error> {
        let config = self.config().map_err(Error)?;
        let (client_urls, peer_urls) =
            (strings(&config.advertise_client_urls), strings(&config.initial_advertise_peer_urls));
        let (end, state) = (watch::Sender::new(None), Arc::<Shared>::default());
        let (its_end, its_state) = (end.clone(), state.clone());
        let run = move || its_state.set(State::Ended(run(config, its_end, its_state.clone()).map_err(Error)));
        let thread = std::thread::Builder::new().name("peers".to_owned()).stack_size(8 << 20).spawn(run);
        thread.map_err(|error| Error(format!("cannot start a thread: {error}")))?;
        Ok(Member { client_urls, peer_urls, end, state, _ports: self.ports.clone() })
    }

    fn config(&self) -> Result<Config, String> {
        let refuse = |name: &str| Err(format!("--{name} needs a process of its own: remove it, or run lockstepd"));
        if let Some(name) = REFUSED.iter().find(|name| self.flags.contains_key(**name)) {
            return refuse(name);
        }
        let mut flags = self.flags.clone();
        flags.entry("advertise-client-urls".into()).or_insert(self.flags["listen-client-urls"].clone());
        flags.entry("initial-advertise-peer-urls".into()).or_insert(self.flags["listen-peer-urls"].clone());
        let args: Vec<String> = flags.iter().map(|(name, value)| format!("--{name}={value}")).collect();
        let config = match config::load(&args, &[]).map_err(|failed| failed.stop) {
            Ok(loaded) => loaded.config,
            Err(Stop::Usage(error) | Stop::Refused(error) | Stop::Shadowed(error)) => return Err(error),
            Err(Stop::Help) => return refuse("help"),
            Err(Stop::Version) => return refuse("version"),
        };
        match config {
            Config { enable_pprof: true, .. } => refuse("enable-pprof"),
            Config { memory_mlock: true, .. } => refuse("memory-mlock"),
            config => Ok(config),
        }
    }
}

impl Member {
    pub fn client_urls(&self) -> &[String] {
        &self.client_urls
    }

    pub fn peer_urls(&self) -> &[String] {
        &self.peer_urls
    }

    /// Blocks until the member serves clients, which takes a quorum. Fails if it has ended, with the reason.
    pub fn wait_until_ready(&self, limit: Duration) -> Result<(), Error> {
        let mut state = self.state.0.lock();
        self.state.1.wait_while_for(&mut state, |state| matches!(state, State::Starting), limit);
        match &*state {
            State::Ready => Ok(()),
            State::Starting => Err(Error(format!("the member is not ready after {limit:?}: does a majority run?"))),
            State::Ended(result) => result.clone().and(Err(Error("the member has stopped".to_owned()))),
        }
    }

    /// Blocks until the member has ended: by [`Member::stop`], by its removal from the cluster, or by a failure.
    pub fn wait(&self) -> Result<(), Error> {
        let mut state = self.state.0.lock();
        loop {
            match &*state {
                State::Ended(result) => return result.clone(),
                _ => self.state.1.wait(&mut state),
            }
        }
    }

    /// Stops the member as SIGTERM stops a server. After `Ok`, it can be started again.
    pub fn stop(&self) -> Result<(), Error> {
        self.end.send_modify(|end| _ = end.get_or_insert(Ok(())));
        self.wait()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.stop();
    }
}

impl Shared {
    fn set(&self, state: State) {
        *self.0.lock() = state;
        self.1.notify_all();
    }
}

fn run(config: Config, end: watch::Sender<Option<Result<(), String>>>, state: Arc<Shared>) -> Result<(), String> {
    let mut context = Context::embedded(&config)?;
    let ((files, closed), ending) = (mpsc::channel(), end.subscribe());
    let owner = Owner::Program(Arc::new(Link { end, ready: Box::new(move || state.set(State::Ready)), files }));
    let stopped =
        catch_unwind(AssertUnwindSafe(|| run_for(owner, config, &mut context).map_err(|error| error.to_string())));
    let is_closed = closed.recv_timeout(CLOSE_LIMIT) == Err(mpsc::RecvTimeoutError::Disconnected);
    // Requests that the stop has cut off have their lines by now.
    context.telemetry.audit.flush();
    ending.borrow().clone().unwrap_or(Ok(()))?;
    match stopped.map_err(|_| "the member has panicked")?? {
        Stopped::Recovery => {
            Err("`cluster recover` has chosen this member: start it once with force-new-cluster=true".to_owned())
        }
        _ if is_closed => Ok(()),
        _ => Err(format!(
            "the member's files are still open after {CLOSE_LIMIT:?}, and stay locked: does its disk hang?"
        )),
    }
}
