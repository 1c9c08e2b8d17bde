//! A file that cannot be read for a while: `read-error`.
//!
//! Model: every read of one file fails with EIO, even after the file was renamed. Writes and fsyncs of the file
//! succeed. The member may continue with the data that it has in memory, may stop, and may refuse to start with an
//! error that names the file. It must not treat data that it cannot read as absent.
//!
//! ```text
//! read-error 2 member/snap/db for 2s
//! ```

use super::crash::{down_us, for_us, pick_up};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind, World};
use crate::disk::MemDisk;
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "read-error", draw, parse };

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let files = sight.disks.get(&member)?.files();
    Some(fault(member, random.try_pick(&files)?, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    Ok(fault(words.member("the member")?, words.word("a path")?, for_us(words)?))
}

fn fault(member: u64, path: &str, for_us: u64) -> Box<dyn Fault> {
    let file = path.to_owned();
    let begin = move |disk: &MemDisk| disk.read_error(&file, true).map_err(|error| format!("{file}: {error}"));
    let file = path.to_owned();
    let undo = move |world: &mut World| {
        world.machine(member).member.disk().read_error(&file, false).expect("clearing a read error cannot fail");
    };
    Timed { kind: KIND.name, member, words: path.to_owned(), for_us }.damaging(Some(path), begin, undo)
}
