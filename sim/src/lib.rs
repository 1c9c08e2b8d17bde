//! Deterministic simulation of whole Lockstep clusters. A run takes place in a single event loop, and a seed or a
//! scenario file determines it completely.
//!
//! [`world::run_with`] plays a [`scenario::Scenario`] or a seed. Your own [`fault::Fault`], [`workload::Work`] and
//! [`check::Checker`] can take part: `examples/` has two programs. Hidden modules serve `lockstep-lab` and the tests,
//! and change freely. These are the parts of the source:
//!
//! ```text
//! world     the simulated cluster: members, network, clients  world/ machine.rs knobs.rs network.rs choices.rs …
//! fault     the faults of a run, one file per kind            fault/ links.rs
//! workload  the requests that simulated clients draw          workload/
//! ops       watches, leases, locks and the v2 API             ops/
//! check     the checkers of a run, one file per invariant     check/ health.rs
//! limits    the objections that the fault model excuses       limits.rs
//! disk      an in-memory disk with realistic crashes          disk/
//! member    one member: its stages, and the server's tasks    member/
//! grpc      operations as the messages of etcd's API          grpc.rs
//! quiet     a cluster for tests of a single failure           quiet_cluster.rs
//! scenario  runs as text files, and their minimization        scenario/ words.rs shrink/
//! director  loads, roles, conditions and expectations         director/
//! figures   the availability of a run                         figures/
//! export    histories and messages for other tools            export.rs
//! explain   pictures of runs                                  explain/ timeline.rs
//! notation  etcd's notation for messages and entries          notation.rs
//! runner    the thread or madsim runtime of a simulation      runner.rs sandbox.rs
//! program   the program lockstep-sim                          program/
//! ```
//!
//! Architecture invariant: the same seed or scenario always gives the same run. So simulated code uses no thread,
//! no clock, no socket, no file and no source of randomness except the seed. Only `runner`, `sandbox` and `program`,
//! which are outside of the simulation, may use them.
//!
//! # Determinism
//!
//! * Random numbers come from one ChaCha8 stream for each purpose (settings, schedule, network, disk, elections,
//!   faults, clients), all from the seed.
//! * The core has no access to time, files, threads, sockets or other random numbers. `sim/clippy.toml` and
//!   `tests/tidy.rs` enforce that in the source.
//! * The server's tasks get these from `src/server/environment.rs`, and their timers from a paused runtime of tokio.
//!   They run in an order that the seed draws (`member/tasks.rs`), and each `select!` among them is `biased`.
//! * Dependencies could still break determinism, so the simulator runs inside madsim, which replaces the C library's
//!   clock and random bytes for the thread and refuses new threads.
//! * `lockstep-sim check` runs each seed twice in its process, in another process, and without madsim, and reports the
//!   first event that differs.
//! * The trace hash is the SHA-256 of the trace.

#[doc(hidden)]
pub mod bucket;
pub mod check;
#[doc(hidden)]
pub mod choices;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod director;
pub mod disk;
#[doc(hidden)]
pub mod explain;
#[doc(hidden)]
pub mod export;
#[doc(hidden)]
pub mod facts;
pub mod fault;
pub mod figures;
mod grpc;
#[doc(hidden)]
pub mod health;
pub mod history;
pub mod knobs;
pub mod limits;
#[doc(hidden)]
pub mod links;
mod machine;
#[doc(hidden)]
pub mod marks;
#[doc(hidden)]
pub mod member;
pub mod network;
#[doc(hidden)]
pub mod notation;
pub mod ops;
pub(crate) mod profiler;
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
#[doc(hidden)]
pub mod program;
#[doc(hidden)]
pub mod quiet_cluster;
pub mod random;
pub mod report;
#[doc(hidden)]
pub mod requests;
#[doc(hidden)]
pub mod restored;
#[allow(clippy::disallowed_types, clippy::disallowed_methods)]
#[doc(hidden)]
pub mod runner;
#[doc(hidden)]
pub mod sandbox;
pub mod scenario;

#[doc(hidden)]
pub mod shrink;
#[doc(hidden)]
pub mod timeline;
#[doc(hidden)]
pub mod trace;
pub mod words;
pub mod workload;
pub mod world;
