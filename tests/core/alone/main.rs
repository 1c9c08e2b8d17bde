//! Components of the core run alone, on the simulator's disk and bucket. A seed draws operations, damage and crashes.
//! A whole simulated cluster seldom reaches these states.
//!
//! `consensus`, `feed`, `gates` and `routines` show their events to the swarm's checkers. A component has a model of
//! its own only for what these cannot see, such as the records of a log, or an archive whose snapshots are stand-ins.
//! Each component's file says what must hold.
//!
//! * `log` draws appends, overwrites, snapshots, releases; power cuts, failed writes and fsyncs, a full disk, damaged
//!   segments.
//! * `store` draws transactions, compactions, defragmentations; the same faults, broken transfers, wrong and missing
//!   rows from a peer. It demands: reads and hashes equal the model's; a restart finds a whole commit; salvage accounts
//!   for each row.
//! * `index` draws keys with shared prefixes, deletions, compactions and restarts.
//! * `fetch` draws logs that lag or diverge; a power cut while a store is fetched, or files are put aside.
//! * `patient` draws peers with other flags, alarms and members; broken transfers.
//! * `rounds` draws damage in a running member; peers that come and go.
//! * `rejoin` draws repeated losses of a log; stale and silent peers; processes that stop at any step.
//! * `histories` draws two clusters, empty or restored, whose members lag and are upgraded.
//! * `departures` draws members that are asked to stop, beside crashes and cut links.
//! * `relays` draws links that fail and return, in one or both directions; congestion.
//! * `consensus` draws lost messages and crashes around a replica, a detour, a transfer, or the last of two voters.
//! * `routines` draws corrupt members, space alarms and failed requests for the periodic jobs.
//! * `data_check` draws members with older or other data, etcds and learners; lags, compactions and restarts.
//! * `timers` draws writes, ticks and changes of the leadership.
//! * `feed` draws writes, compactions and watchers, on threads that work only when they are woken.
//! * `gates` draws callers with weights and costs; writes that return late or never.
//! * `rates` draws bursts of a tenant's requests and watches.
//! * `archive` draws elections, failed and late requests, lost and corrupt objects, clock jumps, a restored cluster. It
//!   demands: each offered index, revision and time restores exactly; retention keeps its period; the archive recovers.
//!
//! `make test` runs fixed seeds, and fails if fewer than 3 % of them reach one of the listed deep states.
//! `make test-all TEST_FEATURES=simulation` also checks that they find the components' deliberate bugs. `make chaos`
//! runs its `SEEDS`. `LOCKSTEP_ALONE_SEEDS` takes a seed, or a range such as `1..500`.

#[macro_use]
mod search;

mod archive;
mod consensus;
mod data_check;
mod departures;
mod faults;
mod feed;
mod fetch;
mod gates;
mod histories;
mod index;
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
mod routines;
#[path = "../scripted_cluster/mod.rs"]
mod scripted_cluster;
mod store;
mod store_checks;
mod timers;
