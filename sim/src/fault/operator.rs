//! `operator restore 2,3 from 1`: what an operator does to machines, their volumes and their flags.
//!
//! # Model
//!
//! These acts begin new histories, and change the IDs of members. So a run that has one is a run of the *fleet*
//! (`world/fleet`), in which numbers name machines, and which has no other faults. An act that changes a volume kills
//! the machine's process first. A supervisor starts each process again after a second, unless it was stopped by `stop`.

use std::fmt;

use super::{Fault, Kind, Target};
use crate::words::{Words, clip, print_members};

pub(crate) const KIND: Kind = Kind { name: "operator", draw: |_, _| None, parse };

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
    (Verb::ShrinkDisk, "shrink-disk", ""),
    (Verb::DamageLog, "damage-log", ""),
    (Verb::DamageStore, "damage-store", ""),
    (Verb::DamageValues, "damage-values", ""),
    (Verb::Flags, "flags", "name"),
    (Verb::Force, "force", ""),
    (Verb::Unforce, "unforce", ""),
    (Verb::Add, "add", ""),
    (Verb::Standby, "standby", ""),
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

/// `docs/internals/simulator-reference.md` says what each does.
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
}

impl Fault for Act {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        [&self.machines[..], &self.others].concat()
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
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
        Verb::Restore | Verb::Salvage => {
            vec![words.expect(word).and_then(|()| words.member("the machine that was saved"))?]
        }
        Verb::Flags => words.expect(word).and_then(|()| words.members("the machines in the flags"))?,
        _ => Vec::new(),
    };
    words.end()?;
    Ok(Box::new(Act { verb, machines, others }))
}
