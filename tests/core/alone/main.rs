//! Components of the core run alone, on the simulator's disk and bucket. A seed draws operations, damage and crashes,
//! and all results are compared with a plain model. A whole simulated cluster seldom reaches these states.

#[macro_use]
mod search;

mod archive;
mod faults;
mod fetch;
mod gates;
mod log;
mod members;
mod mending;
#[path = "../mvcc_model.rs"]
mod mvcc_model;
mod patient;
mod rates;
mod rejoin;
mod relays;
mod rounds;
mod store;
mod store_checks;
