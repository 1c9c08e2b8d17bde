//! What the tasks of a run share. This module starts none of them.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use lockstep_host::client::channel::Dialing;
use lockstep_host::net::dialer::Dialer;
use lockstep_sim::knobs::Knobs;
use lockstep_sim::scenario::Scenario;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Mutex, Notify};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::disk::Calls;
use crate::member::Member;
use crate::record::Record;
use crate::security::Tls;
use crate::setup::Setup;
use crate::wire::Wire;

pub(crate) const POLL: Duration = Duration::from_millis(20);
/// A cluster without faults must serve within this time, plus ten election timeouts.
const PATIENCE: Duration = Duration::from_secs(60);

/// No task keeps a borrow while it waits.
pub(crate) struct Lab {
    pub setup: Setup,
    pub knobs: Knobs,
    pub folder: PathBuf,
    pub members: Vec<Member>,
    pub tls: Option<Tls>,
    pub dialing: Dialing,
    pub disk_calls: Calls,
    pub has_users: Cell<bool>,
    /// A change of the membership has been requested.
    pub has_changes: Cell<bool>,
    /// A member has crashed while a fault was stopping it.
    pub crash: Cell<Option<String>>,
    /// A step of a rolling restart holds this lock until its member serves again.
    pub restart_turn: Mutex<()>,
    pub wire: Wire,
    /// A message may have met a condition of the director.
    pub news: Notify,
    /// A client holds its lock during an operation.
    pub clients: RefCell<BTreeMap<u64, Rc<Mutex<()>>>>,
    pub keepers: RefCell<BTreeMap<i64, JoinHandle<()>>>,
    pub watchers: RefCell<BTreeMap<u64, UnboundedSender<WatchCommand>>>,
    /// So many faults keep the command of `--run` paused.
    pub command_pauses: Cell<u64>,
    pub record: RefCell<Record>,
    patience: Duration,
}

pub(crate) enum WatchCommand {
    MoveTo(u64),
    Progress,
}

impl Lab {
    pub(crate) fn new(scenario: &Scenario, setup: Setup, folder: &Path, disk_calls: Calls) -> Result<Lab, String> {
        let knobs = scenario.knobs.clone();
        let members = (1..=knobs.machines()).map(|number| Member::new(number, &knobs, &setup));
        let members =
            members.collect::<Result<_, _>>().map_err(|error| format!("cannot bind a port of 127.0.0.1: {error}"))?;
        let tls = setup.tls.then(|| Tls::make(folder)).transpose()?;
        let dialing = Dialing {
            dialer: Dialer { tls: tls.as_ref().map(|tls| tls.client.clone()), ..Dialer::default() },
            is_tls: setup.tls,
            keepalive_time: Duration::ZERO,
            keepalive_timeout: Duration::ZERO,
            keeps_idle_alive: false,
            window_bytes: None,
        };
        Ok(Lab {
            wire: Wire::new(knobs.scenario_seed()),
            record: RefCell::new(Record::new(&knobs)),
            patience: PATIENCE + Duration::from_millis(10 * scenario.loosest_knobs().election_ms),
            folder: folder.to_owned(),
            has_users: Cell::new(false),
            has_changes: Cell::new(false),
            crash: Cell::new(None),
            restart_turn: Mutex::default(),
            news: Notify::new(),
            clients: RefCell::default(),
            keepers: RefCell::default(),
            watchers: RefCell::default(),
            command_pauses: Cell::new(0),
            setup,
            knobs,
            members,
            tls,
            dialing,
            disk_calls,
        })
    }

    pub(crate) fn record(&self) -> RefMut<'_, Record> {
        self.record.borrow_mut()
    }

    pub(crate) fn member(&self, number: u64) -> &Member {
        &self.members[number as usize - 1]
    }

    pub(crate) async fn patiently<T>(&self, mut attempt: impl AsyncFnMut() -> Result<T, String>) -> Result<T, String> {
        let (began, limit) = (Instant::now(), self.patience);
        loop {
            match attempt().await {
                Err(_) if began.elapsed() < limit => sleep(POLL).await,
                done => return done.map_err(|error| format!("after {} s without faults: {error}", limit.as_secs())),
            }
        }
    }
}
