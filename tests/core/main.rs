//! Tests of the deterministic core and of the simulator. They start no process and open no socket, and a change
//! outside of these two crates does not rebuild them.

mod availability;
mod calendar;
mod checkers;
mod checkers_of_sessions;
mod corruption;
mod crash_every_op;
mod deferring;
mod disk_faults;
mod entries;
mod explain;
mod fairness;
mod faults;
mod go_sort;
mod hostile_peers;
mod jobs;
mod laboratory;
mod lease_calls;
mod linearizability;
mod lock_queue;
mod membership;
mod mvcc;
mod mvcc_model;
mod packed;
mod read_errors;
mod replays;
mod scenarios;
mod scripts;
mod simulation;
mod stalls;
mod v2_checker;
mod v2_tree;
mod waiting;
mod wal;
mod watch;
mod zoo;
