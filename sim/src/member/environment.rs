//! The [`Environment`] of a simulated process. It turns what the server asks for and decides into [`Report`]s.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use lockstep_core::member::jobs::routine::Note;
use lockstep_core::member::tenants::Pace;
use lockstep_core::member::{queue, v2};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use lockstep_server::environment::{Environment, GateFact, Observation, Parcel};
use lockstep_server::simulated::Startup;
use prost::Message;
use tokio::sync::oneshot;
use tonic::Status;

use super::header;
use super::tasks::{Origin, Seat, Spawner};
use super::watch_facts::WatchFacts;
use crate::clock::unix_ns;
use crate::facts::Fact;
use crate::random::Random;

/// A simulated file is too small to be worth a defragmentation. With this size, each process defragments it.
const STORE_FILE_BYTES: u64 = 1 << 30;

/// What the node, the services or the jobs of a member have done.
pub enum Report {
    /// The request of a client has reached its service.
    Arrives {
        task: u64,
        origin: Origin,
    },
    Tells(Origin, Told),
    /// The member has noticed that this client has left.
    Drops(Origin),
    /// A job for the blocking pool has been queued.
    Blocks {
        task: u64,
        origin: Origin,
    },
    Proposes {
        origin: Origin,
        id: u64,
        entry: Bytes,
    },
    /// The stages have answered a proposal of the services. `exceeds_quota`: it was applied, and has filled the store.
    Settles {
        id: u64,
        exceeds_quota: bool,
    },
    Paced(Origin, Box<Paced>),
    Weighed(Box<Weighed>),
    Gate(GateFact),
    ContenderSteps {
        task: u64,
        number: u64,
        step: Box<ContenderStep>,
    },
    Reaches(Startup),
    JobNotes(Note),
    /// A job ends the process.
    GivesUp(String),
    AsksPeer {
        peer: u64,
        question: Parcel,
        answer: oneshot::Sender<Parcel>,
    },
    AnswersPeer {
        asker: u64,
        parcel: Parcel,
        answer: oneshot::Sender<Parcel>,
    },
    Fact(Fact<'static>),
}

/// What a client receives.
pub enum Told {
    /// The result of a unary call.
    Answer(Result<Bytes, Status>),
    /// Messages of a stream that have arrived together.
    Messages(Vec<Bytes>),
    End(Status),
    V2Answer(Result<v2::Answer, v2::Error>),
    /// `None`: events are lost, and the watch has ended.
    V2Event(Option<Arc<v2::Event>>),
}

/// What the rates of tenants have made of a request.
pub struct Paced {
    pub(crate) now: Instant,
    /// It may be the name in a certificate only.
    pub(crate) user: String,
    pub(crate) by: RequestHeader,
    /// For each operation: its key, whether it has a range, and whether it writes.
    pub(crate) touches: Vec<(Vec<u8>, bool, bool)>,
    pub(crate) is_command: bool,
    pub(crate) weight: u64,
    pub(crate) pace: Pace,
    pub(crate) is_patient: bool,
}

/// What the quotas of tenants have made of a write, and what it is charged at the gates.
pub struct Weighed {
    pub(crate) id: u64,
    pub(crate) request: InternalRaftRequest,
    pub(crate) fits: bool,
    pub(crate) cost: u64,
    pub(crate) rewritten_bytes: u64,
}

pub struct ContenderStep {
    pub(crate) input: queue::Input,
    pub(crate) effects: queue::Effects,
    pub(crate) is_done: bool,
    pub(crate) do_all_claim: bool,
}

pub(super) struct Surroundings {
    pub spawner: Rc<Spawner>,
    pub now: Cell<Instant>,
    pub has_tenants: Cell<bool>,
    pub connected: RefCell<Vec<u64>>,
    pub random: RefCell<Random>,
    pub watches: RefCell<WatchFacts>,
    pub reports: RefCell<Vec<Report>>,
    /// The proposals without an answer. Those with which a contender enters have the number of its operation.
    pub proposals: RefCell<std::collections::BTreeMap<u64, Option<u64>>>,
}

impl Surroundings {
    pub(super) fn report(&self, report: Report) {
        self.reports.borrow_mut().push(report);
    }
}

impl Environment for Surroundings {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.spawner.spawn(task);
    }

    fn spawn_blocking(&self, job: BoxFuture<'static, ()>) {
        let task = self.spawner.spawn(job);
        self.spawner.rest(task);
        self.report(Report::Blocks { task, origin: self.spawner.current.get().origin });
    }

    fn unix_ns(&self) -> i64 {
        unix_ns(self.now.get())
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        self.random.borrow_mut().core().fill_bytes(bytes);
    }

    fn store_file_bytes(&self) -> u64 {
        STORE_FILE_BYTES
    }

    fn connected_peers(&self) -> Vec<u64> {
        self.connected.borrow().clone()
    }

    fn ask_peer(&self, peer: u64, question: Parcel, answer: oneshot::Sender<Parcel>) {
        self.report(Report::AsksPeer { peer, question, answer });
    }

    fn observe(&self, observation: Observation<'_>) {
        let (Seat { task, origin, .. }, now) = (self.spawner.current.get(), self.now.get());
        let contender = if let Origin::Contender(number) = origin { Some(number) } else { None };
        self.report(match observation {
            Observation::Paced { .. } | Observation::Weighed { .. } if !self.has_tenants.get() => return,
            Observation::Paced { user, by, command, weight, pace, is_patient } => {
                let (user, by, is_command, mut touches) =
                    (user.to_owned(), header(0, by), command.is_some(), Vec::new());
                command.inspect(|command| {
                    command
                        .touches(&mut |it| touches.push((it.keys().0.to_vec(), !it.keys().1.is_empty(), it.writes())));
                });
                Report::Paced(origin, Box::new(Paced { now, user, by, touches, is_command, weight, pace, is_patient }))
            }
            Observation::Weighed { id, entry, fits, cost, rewritten_bytes } => {
                let request = Message::decode(entry.clone()).expect("the member has encoded it");
                Report::Weighed(Box::new(Weighed { id, request, fits, cost, rewritten_bytes }))
            }
            Observation::AwaitsSpace => match origin {
                Origin::Operation(number) => Report::Fact(Fact::Throttled(number)),
                _ => return,
            },
            Observation::Gate(fact) => Report::Gate(fact),
            Observation::Proposes { id, entry, is_entering } => {
                self.proposals.borrow_mut().insert(id, contender.filter(|_| is_entering));
                Report::Proposes { origin, id, entry: entry.clone() }
            }
            Observation::WatchBegins { lane, step } => return self.watches.borrow_mut().begin(lane, step),
            Observation::WatchPerforms { lane, watchers, effects } => {
                Report::Fact(Fact::Watch(self.watches.borrow_mut().perform(lane, now, watchers, effects)))
            }
            Observation::Keeper(now, fact) => Report::Fact(Fact::Keeper(now, fact)),
            Observation::ContenderSteps { input, effects, is_done, do_all_claim } => {
                let step = Box::new(ContenderStep { input, effects: effects.clone(), is_done, do_all_claim });
                Report::ContenderSteps { task, number: contender.expect("only such calls contend"), step }
            }
            Observation::JobSteps { facts, notes, result } => {
                let report = |note: &Note| {
                    Fact::of_job(note, facts, result).map_or_else(|| Report::JobNotes(note.clone()), Report::Fact)
                };
                return self.reports.borrow_mut().extend(notes.iter().map(report));
            }
        });
    }
}

impl fmt::Debug for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Report")
    }
}
