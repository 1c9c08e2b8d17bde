//! Tests of the public surface: programs, sockets, files. Each area has a folder, and `util/` has the harness. All
//! tests are in one binary, so that only one binary has to be linked.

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
