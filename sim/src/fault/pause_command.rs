//! `pause-command for 5s`: all processes of the command of `lockstep-sim real --run` stand still.
//!
//! # Model
//!
//! The processes get SIGSTOP, and later SIGCONT. That is what a long garbage collection or a frozen container does to
//! an application: its leases can expire, and its timeouts pass. A simulated run has no command.

use super::built_in::BuiltIn;
use super::links::lasting;
use super::{Fault, Kind};
use crate::words::{Words, print_time};

pub(super) const KIND: Kind = Kind { name: "pause-command", draw: |_, _| None, parse };

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let lasts_us = lasting(words)?;
    let inject = |_: &mut _| Err("only `lockstep-sim real --run` has a command".to_owned());
    let fault = BuiltIn::new(KIND.name, Vec::new(), format!("for {}", print_time(lasts_us)), inject);
    Ok(fault.lasting(lasts_us, |_| {}).boxed())
}
