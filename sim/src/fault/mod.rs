//! The faults of a simulated cluster, one file per kind. The head comment of each file is its fault model.
//!
//! A fault is a value that can be printed as a line of a scenario, and parsed from that line. The line contains
//! everything that was drawn for the fault, so parsing it gives the same fault. Random decisions about its effect,
//! such as which messages it loses, are recorded separately ([`crate::choices`]). [`KINDS`] lists the kinds of
//! fault. A run from a seed draws among the kinds that its knobs enable.
//!
//! A fault either takes effect at one moment, or lasts for some time ([`Fault::lasts_us`]) and is then undone by
//! [`Fault::end`]. The fault budget ([`budget`]) refuses drawn faults that no cluster could survive. The report of
//! the run lists the refused faults.
//!
//! # Adding a fault
//!
//! A fault is a file in `sim/src/fault/`; use `sim/src/fault/pause.rs` as the template. Describe the fault's model in
//! the head comment. Let `draw` and `parse` call one function that makes a `BuiltIn` from the parameters: its effect,
//! and its scenario line. Draw random numbers only in `draw`, so that the line can be replayed. Register the fault in
//! `KINDS` in `sim/src/fault/mod.rs`, and also in `sim/src/fault/budget.rs` if it damages disks.

use std::collections::BTreeMap;
use std::fmt;

use change::Change;

pub use self::target::{Target, World};
use crate::director::Step;
use crate::disk::MemDisk;
use crate::knobs::Knobs;
use crate::network::Impairment;
use crate::random::Random;
pub use crate::words::Words;

mod bandwidth;
#[doc(hidden)]
pub mod bit_flip;
pub(crate) mod bucket;
#[doc(hidden)]
pub mod budget;
mod built_in;
#[doc(hidden)]
pub mod change;
pub(crate) mod clock_drift;
pub(crate) mod clock_jump;
pub(crate) mod clock_offset;
pub(crate) mod clog;
mod compact;
pub(crate) mod corrupt;
pub(crate) mod crash;
pub(crate) mod crash_all;
pub(crate) mod crash_inside;
mod cut_clients;
pub(crate) mod defragment;
mod disconnect;
mod drop_large;
pub(crate) mod duplicate;
pub(crate) mod error_once;
pub(crate) mod force_new_cluster;
pub(crate) mod fsync_error;
#[doc(hidden)]
pub mod full;
pub(crate) mod half_open;
#[doc(hidden)]
pub mod knob;
#[doc(hidden)]
pub mod latency;
pub(crate) mod left_out;
#[doc(hidden)]
pub mod links;
pub(crate) mod message_loss;
pub(crate) mod misdirect;
pub(crate) mod operator;
pub(crate) mod partition;
pub(crate) mod pause;
mod pause_command;
pub(crate) mod read_error;
pub(crate) mod reorder;
pub(crate) mod reset;
#[doc(hidden)]
pub mod restart;
pub(crate) mod rules;
pub(crate) mod slow_disk;
pub(crate) mod slow_start;
mod stall;
mod target;
mod timed;
mod timed_links;
pub(crate) mod twin;
pub(crate) mod wipe;

/// A fault with all its parameters. `Display` prints the fault as in a scenario, but without the time at which it
/// happens: first the name of its kind, then the parameters.
pub trait Fault: fmt::Display + fmt::Debug {
    fn kind(&self) -> &'static str;

    /// The members that the fault affects, for the fault budget and for pictures of the run. For a fault of links,
    /// these are the senders and receivers that its scenario line names; `*` names nobody.
    fn members(&self) -> Vec<u64>;

    /// How long the fault lasts until [`Fault::end`] undoes it; `None` if there is nothing to undo.
    fn lasts_us(&self) -> Option<u64> {
        None
    }

    /// The membership changes that the fault requests.
    fn changes(&self) -> Vec<Change> {
        Vec::new()
    }

    /// The machine that the fault destroys permanently, if it destroys one.
    fn loses(&self) -> Option<u64> {
        None
    }

    /// What a fault of the network does in a cluster of these members; `None` for all other faults. Relays between real
    /// members do the same.
    fn impairments(&self, _ids: &[u64]) -> Option<Vec<Impairment>> {
        None
    }

    /// `Some` if this is no fault, but a line for the director.
    fn step(&self) -> Option<&Step> {
        None
    }

    /// `Some` if this line sets a knob for some members.
    fn member_knob(&self) -> Option<&knob::MemberKnob> {
        None
    }

    /// Injects the fault, without any random decision. `Err` says why the fault had no effect, for example because
    /// the member is down. Such a fault appears in the trace, but is not counted.
    fn strike(&self, world: &mut World) -> Result<(), String>;

    /// Undoes the fault. This is called when the time of the fault has passed, or earlier, when the safety phase or
    /// the liveness phase of the run ends.
    fn end(&self, _world: &mut World) {}
}

/// The state of the cluster, on which the drawing of a fault may depend.
pub struct DrawContext<'a> {
    pub knobs: &'a Knobs,
    /// Members that run or will be started again.
    pub members: Vec<u64>,
    pub up: Vec<u64>,
    pub voters: Vec<u64>,
    pub learners: Vec<u64>,
    /// Voters whose machine is lost permanently.
    pub lost: Vec<u64>,
    /// Machines on which no member has run yet.
    pub spares: Vec<u64>,
    /// Members in the leader role. Several are possible, in different terms.
    pub leaders: Vec<u64>,
    /// The members' disks, for faults that pick a file or an offset.
    pub disks: BTreeMap<u64, MemDisk>,
}

#[derive(Debug)]
pub struct Kind {
    pub name: &'static str,
    /// Draws a fault of this kind; `None` if no such fault is possible in the current state of the cluster.
    pub draw: fn(&mut Random, &DrawContext) -> Option<Box<dyn Fault>>,
    /// Parses the rest of a scenario line, after the name of the kind.
    pub parse: fn(&mut Words) -> Result<Box<dyn Fault>, String>,
}

/// Further kinds of fault, which no long run draws.
pub const WRITTEN: &[Kind] = &[bandwidth::KIND, cut_clients::KIND, knob::KIND, operator::KIND, pause_command::KIND];

/// The kinds of fault, in the order in which reports and error messages list them.
pub const KINDS: &[Kind] = &[
    // Faults of the network.
    message_loss::KIND,
    duplicate::KIND,
    reorder::KIND,
    latency::KIND,
    partition::ONE_WAY,
    partition::ISOLATE,
    partition::SPLIT,
    partition::BRIDGE,
    partition::RING,
    clog::KIND,
    half_open::KIND,
    disconnect::KIND,
    reset::KIND,
    drop_large::KIND,
    rules::DROP,
    rules::HOLD,
    rules::REPEAT,
    // Faults of the process, and tasks of the operator.
    restart::KIND,
    pause::KIND,
    slow_start::KIND,
    defragment::KIND,
    compact::KIND,
    force_new_cluster::KIND,
    // Faults of the clock.
    clock_offset::KIND,
    clock_drift::KIND,
    clock_jump::KIND,
    // Crashes and disks.
    crash::CRASH,
    crash::KILL,
    crash::PREFIX,
    crash::TORN,
    crash_all::KIND,
    crash_inside::OPERATION,
    crash_inside::COMMIT,
    crash_inside::DEFRAGMENT,
    crash_inside::DIR_SYNC,
    slow_disk::KIND,
    stall::KIND,
    stall::SLOW_DISKS,
    full::KIND,
    fsync_error::KIND,
    read_error::KIND,
    bit_flip::WAL,
    bit_flip::STORE,
    corrupt::KIND,
    misdirect::KIND,
    error_once::KIND,
    wipe::KIND,
    twin::KIND,
    bucket::KIND,
    // Membership changes by the operator.
    change::ADD,
    change::LEARNER,
    change::REPLICA,
    change::PROMOTE,
    change::REMOVE,
    change::UPDATE,
    change::REPLACE,
    change::MOVE_LEADER,
    // Members that are left out of the liveness phase.
    left_out::KIND,
];

/// The kinds of fault that a run from a seed draws in its safety phase. `drop` and `hold` are only for scenarios
/// that are written by hand, and `out` is drawn when the liveness phase begins.
pub(crate) fn drawable_kinds() -> impl Iterator<Item = &'static Kind> {
    KINDS.iter().filter(|kind| !matches!(kind.name, "drop" | "hold" | "out"))
}

/// The kinds of fault that are drawn with durations beyond `knobs.fault_most_ms`.
pub const STALLS: &[&str] = &[stall::KIND.name, stall::SLOW_DISKS.name, drop_large::KIND.name];

pub fn kind(name: &str) -> Option<&'static Kind> {
    KINDS.iter().chain(WRITTEN).find(|kind| kind.name == name)
}
