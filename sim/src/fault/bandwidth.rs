//! `bandwidth 1->* 20000 bytes/s for 5s`: links that carry only so much.
//!
//! # Model
//!
//! Each link sends its messages one after the other, and each takes the time that its encoding needs. So heartbeats
//! wait behind appends. A message that would wait for more than 5 s is lost, and the sender does not notice. Of several
//! limits on one link, the lowest counts. An episode begins with such a line for all links.

use super::{Fault, Kind, timed_links};
use crate::network::Effect;
use crate::words::Words;

pub(super) const KIND: Kind = Kind { name: "bandwidth", draw: |_, _| None, parse };

fn parse(words: &mut Words) -> Result<Box<dyn Fault>, String> {
    timed_links::parse(words, |words| match words.number("the bytes/s")? {
        0 => Err("a link carries at least 1 bytes/s; `one-way` cuts it".to_owned()),
        rate => words.expect("bytes/s").map(|()| Effect::Bandwidth { bytes_per_s: rate }),
    })
}
