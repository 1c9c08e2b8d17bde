//! Tests of the public surface: programs, sockets, files. Each area has a folder, and `util/` has the harness. All
//! tests are in one binary, so that only one binary has to be linked.
//!
//! These variables set the sizes of single tests. The second number applies with `LOCKSTEP_SOAK=1`.
//!
//! * `LOCKSTEP_DIFF_SEQUENCES` (20, 100): generated sequences of 200 requests.
//! * `LOCKSTEP_V2_SEQUENCES` (20, 200): the same for the v2 API, with 40 requests each.
//! * `LOCKSTEP_MIXED_ROUNDS` (2, 6): rounds of 240 random requests through each mixed cluster.
//! * `LOCKSTEP_WATCH_SEEDS` (15, 200): seeds of the watch model test.
//! * `LOCKSTEP_WATCH_SEQUENCES` (4, 20): generated watch sequences beside etcd.
//! * `LOCKSTEP_CHAINS` (500, 4,000): generated chains of certificates.
//! * `LOCKSTEP_KILL_ROUNDS` (5, 25): rounds of the `kill -9` test.
//!
//! Further variables of the tests:
//!
//! * `LOCKSTEP_CLIENTS` (`~/.cache/lockstep-clients`): the client libraries of `make conformance`.
//! * `LOCKSTEP_SKIPS` (`target/skips`, set by `make`): the file that lists skipped tests.
//! * `LOCKSTEP_INSTRUMENTED_SIM` (set by `make`): the simulator with the deliberate bugs.
//! * `LOCKSTEP_FIRST_TIER` (set by the runner): every skip is a failure.
//! * `LOCKSTEP_DURABILITY_SERVER`: another server for the durability tests, such as a real etcd.
//! * `LOCKSTEP_CORRUPT_ALL=1`: corrupt every byte of a store, one after the other, instead of a sample.

mod api;
mod auth;
mod cluster;
mod config;
mod ctl;
mod limits;
mod migration;
mod operations;
mod proxy;
mod recovery;
mod storage;
mod telemetry;
mod tls;
mod tools;
mod transport;
mod util;
mod v2;

#[path = "../released/mod.rs"]
mod released;
