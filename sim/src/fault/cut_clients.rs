//! `cut-clients 1,2 for 5s`: clients do not reach these members, which still reach the other members.
//!
//! # Model
//!
//! Open requests lose their connection, and may still take effect. New requests vanish, and time out. Keep-alives go to
//! another member. Watch streams that are open stay open. Only hand-written scenarios have this fault.

use super::built_in::BuiltIn;
use super::links::lasting;
use super::{Fault, Kind, World};
use crate::words::{Words, print_members, print_time};

pub(super) const KIND: Kind = Kind { name: "cut-clients", draw: |_, _| None, parse };

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let (members, lasts_us) = (words.members("the members")?, lasting(words)?);
    let (cut, words) = (members.clone(), format!("{} for {}", print_members(&members), print_time(lasts_us)));
    let fault = BuiltIn::new(KIND.name, members.clone(), words, move |world| {
        for member in &members {
            world.machine(*member).client_cuts += 1;
            world.drop_client_connections(*member);
        }
        Ok(())
    });
    let heal = move |world: &mut World| cut.iter().for_each(|member| world.machine(*member).client_cuts -= 1);
    Ok(fault.lasting(lasts_us, heal).boxed())
}
