//! A file that cannot be read for a while: `read-error`.
//!
//! Model: every read of one file fails with EIO, even after the file was renamed. Writes and fsyncs of the file
//! succeed. The member may continue with the data that it has in memory, may stop, and may refuse to start with an
//! error that names the file. It must not treat data that it cannot read as absent.
//!
//! ```text
//! read-error 2 member/snap/db for 2s
//! ```

use std::fmt;

use super::crash::{down_us, for_us, pick_up};
use super::timed::{Effect, Timed};
use super::{DrawContext, Fault, Kind, Target};
use crate::random::Random;
use crate::words::Words;

pub const KIND: Kind = Kind { name: "read-error", draw, parse };

#[derive(Clone, Debug)]
struct ReadError {
    path: String,
}

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let files = sight.disks.get(&member)?.files();
    if files.is_empty() {
        return None;
    }
    Some(Timed::boxed(member, ReadError { path: random.pick(&files).clone() }, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    let path = words.word("a path")?.to_owned();
    Ok(Timed::boxed(member, ReadError { path }, for_us(words)?))
}

impl fmt::Display for ReadError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.path)
    }
}

impl Effect for ReadError {
    fn kind(&self) -> &'static str {
        "read-error"
    }

    fn path(&self) -> Option<&str> {
        Some(&self.path)
    }

    fn begin(&self, world: &mut dyn Target, member: u64) -> Result<(), String> {
        let machine = world.machine(member);
        let hit = machine.member.disk().read_error(&self.path, true);
        hit.map_err(|error| format!("{}: {error}", self.path))?;
        Ok(())
    }

    fn undo(&self, world: &mut dyn Target, member: u64) {
        let machine = world.machine(member);
        machine.member.disk().read_error(&self.path, false).expect("clearing a read error cannot fail");
    }
}
