//! `operator restore 2,3 from 1`: what an operator does to machines, their volumes and their flags.
//!
//! # Model
//!
//! These acts begin new histories, and change the IDs of members. So the numbers of such a run name machines, and
//! each history has checkers of its own (`world/fleet`). An act that changes a volume kills the machine's process
//! first. A supervisor starts each process again after a second, unless it was stopped by `stop`.
//!
//! Such a run may also have crashes, pauses, slow or hung disks, and links that are cut, slow or lossy. It has no
//! other events.
//!
//! # Acts
//!
//! * `operator stop 2,3`: the processes stay down until `start`
//! * `operator crash 2`: a power failure
//! * `operator isolate 2`: all links are cut until `connect`
//! * `operator save 1`: `snapshot save`
//! * `operator restore 2,3 from 1`: restore the newest snapshot of machine 1, naming all initial machines
//! * `operator wipe 2`: empty the data directory
//! * `operator unmount 2`: start on an empty directory; `mount` hides that with the volume again
//! * `operator image 2`: copy the disk; `roll-back` returns to the copy
//! * `operator clone 4 from 1`: start on a copy of the disk of machine 1
//! * `operator shrink-disk 2`: the disk is two thirds full from now on
//! * `operator damage-log 2`: flip bits in the log; `damage-store`: in the store's header; `damage-values`: in its
//!   values
//! * `operator flags 4,5 name 1,4,5`: restart with this `--initial-cluster`, and the state `new`
//! * `operator force 1`: restart with `--force-new-cluster`, which stays until `unforce`
//! * `operator add 4`: `member add`, and a start with the printed flags; `standby` adds a learner
//! * `operator replica 4`: the same with `--replica`; `promote` gives it a vote, and removes the flag
//! * `operator retain 1,2`: `member retain`; afterwards the other volumes are deleted
//! * `operator wal-dir 1`: move the log to a `--wal-dir`, where `restore` leaves it
//! * `operator recover 3`: `cluster recover` at this endpoint
//! * `operator salvage 1 from 2`: continue the snapshot of machine 2 with the log of 1, and save that as the snapshot
//!   of 1

use std::fmt;

use super::{Fault, Kind, World};
use crate::words::{Words, clip, print_members};

pub(crate) const KIND: Kind = Kind { name: "operator", draw: |_, _| None, parse };

/// The other kinds that a run with an operator may have. The fleet can tell what each does to the data.
pub(crate) const COMPANIONS: &str = "crash kill crash-prefix crash-torn crash-in-operation restart pause stall \
                                     slow-disk isolate split bridge ring one-way half-open loss latency bandwidth";

/// Each verb, its name, and the word before its second list.
const VERBS: &[(Verb, &str, &str)] = &[
    (Verb::Stop, "stop", ""),
    (Verb::Start, "start", ""),
    (Verb::Crash, "crash", ""),
    (Verb::Isolate, "isolate", ""),
    (Verb::Connect, "connect", ""),
    (Verb::Save, "save", ""),
    (Verb::Restore, "restore", "from"),
    (Verb::Wipe, "wipe", ""),
    (Verb::Unmount, "unmount", ""),
    (Verb::Mount, "mount", ""),
    (Verb::Image, "image", ""),
    (Verb::RollBack, "roll-back", ""),
    (Verb::Clone, "clone", "from"),
    (Verb::ShrinkDisk, "shrink-disk", ""),
    (Verb::DamageLog, "damage-log", ""),
    (Verb::DamageStore, "damage-store", ""),
    (Verb::DamageValues, "damage-values", ""),
    (Verb::Flags, "flags", "name"),
    (Verb::Force, "force", ""),
    (Verb::Unforce, "unforce", ""),
    (Verb::Add, "add", ""),
    (Verb::Standby, "standby", ""),
    (Verb::Replica, "replica", ""),
    (Verb::Promote, "promote", ""),
    (Verb::Retain, "retain", ""),
    (Verb::WalDir, "wal-dir", ""),
    (Verb::Recover, "recover", ""),
    (Verb::Salvage, "salvage", "from"),
];

#[derive(Clone, Debug)]
pub struct Act {
    pub verb: Verb,
    pub machines: Vec<u64>,
    /// The second list.
    pub others: Vec<u64>,
}

/// The module's comment says what each does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Stop,
    Start,
    Crash,
    Isolate,
    Connect,
    Save,
    Restore,
    Wipe,
    Unmount,
    Mount,
    Image,
    RollBack,
    ShrinkDisk,
    DamageLog,
    DamageStore,
    DamageValues,
    Flags,
    Force,
    Unforce,
    Add,
    Standby,
    Retain,
    WalDir,
    Recover,
    Salvage,
    Clone,
    Replica,
    Promote,
}

impl Fault for Act {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        [&self.machines[..], &self.others].concat()
    }

    fn strike(&self, world: &mut World) -> Result<(), String> {
        world.operate(self)
    }
}

impl fmt::Display for Act {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, name, word) = VERBS.iter().find(|(verb, ..)| *verb == self.verb).expect("each verb is listed");
        let (machines, others) = (print_members(&self.machines), print_members(&self.others));
        out.write_str(format!("{} {name} {machines} {word} {others}", KIND.name).trim_end())
    }
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let name = words.word("what the operator does")?;
    let Some(&(verb, _, word)) = VERBS.iter().find(|(_, known, _)| *known == name) else {
        let known = Vec::from_iter(VERBS.iter().map(|(_, name, _)| *name)).join(" ");
        return Err(format!("an operator cannot {:?}; the acts are: {known}", clip(name)));
    };
    let machines = words.members("the machines")?;
    let others = match verb {
        Verb::Restore | Verb::Salvage | Verb::Clone => {
            vec![words.expect(word).and_then(|()| words.member("the machine that has the data"))?]
        }
        Verb::Flags => words.expect(word).and_then(|()| words.members("the machines in the flags"))?,
        _ => Vec::new(),
    };
    words.end()?;
    Ok(Box::new(Act { verb, machines, others }))
}
