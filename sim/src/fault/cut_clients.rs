//! `cut-clients 1,2 for 5s`: clients do not reach these members, which still reach the other members.
//!
//! # Model
//!
//! Open requests lose their connection, and may still take effect. New requests vanish, and time out. Keep-alives go to
//! another member. Watch streams that are open stay open. Only hand-written scenarios have this fault.

use std::fmt;

use super::links::lasting;
use super::{Fault, Kind, Target};
use crate::words::{Words, print_members, print_time};

pub(super) const KIND: Kind = Kind { name: "cut-clients", draw: |_, _| None, parse };

#[derive(Debug)]
struct CutClients {
    members: Vec<u64>,
    lasts_us: u64,
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    Ok(Box::new(CutClients { members: words.members("the members")?, lasts_us: lasting(words)? }))
}

impl Fault for CutClients {
    fn kind(&self) -> &'static str {
        KIND.name
    }

    fn members(&self) -> Vec<u64> {
        self.members.clone()
    }

    fn lasts_us(&self) -> Option<u64> {
        Some(self.lasts_us)
    }

    fn inject(&self, world: &mut dyn Target) -> Result<(), String> {
        for member in &self.members {
            world.machine(*member).client_cuts += 1;
            world.drop_client_connections(*member);
        }
        Ok(())
    }

    fn heal(&self, world: &mut dyn Target) {
        self.members.iter().for_each(|member| world.machine(*member).client_cuts -= 1);
    }
}

impl fmt::Display for CutClients {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {} for {}", KIND.name, print_members(&self.members), print_time(self.lasts_us))
    }
}
