//! The asynchronous shell around the member's state machines: it runs one member with a real clock, real sockets
//! and real files.
//!
//! A folder uses only folders below it in this list, which `tests/tidy.rs` enforces:
//!
//! ```text
//! simulated    the services of a member without its threads and sockets, for the simulator
//! start        one process from its arguments to its exit; puts all other parts together
//! discovery    finds the members of a new cluster
//! config       flags, variables and files; makes the settings of the parts below
//! status       the status page
//! v2           the v2 API
//! http         the JSON gateway, and the pages for health, metrics and debugging
//! api          etcd's gRPC services
//! cluster      changes of members, and the answers to peers
//! jobs         background jobs: backups, compaction, checks of hashes and versions
//! node         the running member: its threads, and the handle through which all parts above use it
//! auth         who sends a request: callers, passwords, tokens
//! connection   clients' connections and their limits
//! peer         the transport between members
//! telemetry    the log, metrics, traces and profiles
//! pool         the threads that serve clients, and those for blocking work
//! wire         small parts of HTTP and gRPC
//! environment  tasks, clocks and random bytes: the real ones, or the simulator's
//! ```

pub mod api;
pub mod auth;
mod cluster;
pub mod config;
pub mod connection;
pub mod discovery;
pub mod environment;
pub mod http;
pub mod jobs;
pub mod node;
pub mod peer;
pub mod pool;
pub mod simulated;
pub mod start;
mod status;
pub mod telemetry;
pub mod v2;
pub mod wire;
