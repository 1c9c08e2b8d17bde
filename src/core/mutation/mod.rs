//! Mutations: deliberate bugs of the product, one of which can be switched on for the thread that runs a simulation.
//!
//! A checker that has never reported a failure proves nothing. So each mutation is a bug that someone has shipped, or
//! that a careful reader would look for. Its code is next to the correct code: `if mutation!(AckBeforeFsync) { .. }`. A
//! mutation is killed when one of its checkers reports a failure. Without the mutation, the same seeds must pass. They
//! must also pass with the mutation if the faults that trigger it are switched off: this shows that these faults reveal
//! the bug. The liveness phase of a run, which cuts some members off, does not count as a fault.
//!
//! Each file of this folder lists the mutations of one topic, and `groups.rs` has the lists that several rows share.
//!
//! Without the feature `simulation`, `mutation!(..)` is always false and no bug is compiled in.

/// Whether this deliberate bug is switched on for this thread.
#[cfg(feature = "simulation")]
#[macro_export]
macro_rules! mutation {
    ($name:ident) => {
        $crate::Mutation::$name.is_on()
    };
}

#[cfg(not(feature = "simulation"))]
#[macro_export]
macro_rules! mutation {
    ($name:ident) => {
        $crate::mutation::never()
    };
}

#[cfg(not(feature = "simulation"))]
pub const fn never() -> bool {
    false
}

pub const COMPILED_IN: bool = cfg!(feature = "simulation");

/// Holds the rows of one file. An enum cannot be declared in parts, so this defines a macro that passes the rows on to
/// `collect!`. Names in the rows are therefore resolved in `catalogue.rs`.
macro_rules! rows {
    ($($row:tt)+) => {
        macro_rules! append_rows {
            ($files:tt $rows:tt) => { collect! { $files $rows $($row)+ } };
        }
        pub(super) use append_rows;
    };
}

mod archive;
pub(crate) mod catalogue;
mod consensus;
mod durability;
mod failover;
mod fairness;
mod groups;
mod leases;
mod operators;
mod repair;
mod requests;
mod restarts;
mod stalls;
mod upkeep;
mod users;
mod v2;
mod watches;
