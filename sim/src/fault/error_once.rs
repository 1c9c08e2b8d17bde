//! A transient disk error: `error-once`.
//!
//! Model: a single call fails with EIO, and succeeds when it is repeated. The scenario line says which call fails,
//! and in which files: those of the log (`wal`), those of the store (`store`) or all (`any`).
//!
//! * `read`: the next read fails.
//! * `write`: the next write fails, and writes nothing.
//! * `write-back`: the next write succeeds, but its data is lost between the page cache and the disk. The next
//!   fsync of the file fails with EIO because of this loss, and makes everything else durable; later fsyncs
//!   succeed, as on Linux. Until the next crash, reads still return the lost data. If there is no fsync before the
//!   fault ends, the loss is undone: the write is then unsynced like any other.
//!
//! For an fsync that fails and loses all unsynced data of its file, see [`super::fsync_error`].
//!
//! The error may stop the member: at once, or later, when the member needs the data that it could not read. It
//! may even stop two commits of the store after the fault. In each case, it is started again. It must not acknowledge
//! a write that failed, and must not treat data that it could not read as absent.
//!
//! ```text
//! error-once 2 read store for 2s
//! ```

use super::crash::{down_us, for_us, pick_up};
use super::fsync_error::{Place, WHERE, parse_place};
use super::timed::Timed;
use super::{DrawContext, Fault, Kind, World};
use crate::disk::{MemDisk, Once};
use crate::random::Random;
use crate::words::Words;

pub(crate) const KIND: Kind = Kind { name: "error-once", draw, parse };

const WHAT: [(&str, Once); 3] = [("read", Once::Read), ("write", Once::Write), ("write-back", Once::WriteBack)];

fn draw(random: &mut Random, sight: &DrawContext) -> Option<Box<dyn Fault>> {
    let member = pick_up(random, sight)?;
    let (what, place) = (*random.pick(&WHAT), *random.pick(&WHERE));
    Some(fault(member, what, place, down_us(random, sight)))
}

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    let member = words.member("the member")?;
    let what = words.word("what fails")?;
    let what = *WHAT.iter().find(|(name, _)| *name == what).ok_or("what fails: read, write or write-back")?;
    let place = parse_place(words)?;
    Ok(fault(member, what, place, for_us(words)?))
}

fn fault(member: u64, what: (&str, Once), place: Place, for_us: u64) -> Box<dyn Fault> {
    let begin = move |disk: &MemDisk| {
        if disk.fails_once() {
            return Err(format!("something of member {member} is about to fail once already"));
        }
        disk.fail_once(what.1, place.1);
        Ok(())
    };
    let undo = move |world: &mut World| {
        let machine = world.machine(member);
        if machine.member.disk().stop_failing_once() {
            machine.excuse();
        }
    };
    Timed { kind: KIND.name, member, words: format!("{} {}", what.0, place.0), for_us }.damaging(None, begin, undo)
}
