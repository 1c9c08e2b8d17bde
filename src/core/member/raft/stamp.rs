//! A stamp identifies a forwarded request, so that the leader accepts the request only once.
//!
//! Other Raft messages may arrive twice without harm. But a forwarded `MsgProp` that arrives twice would be appended
//! twice. A `MsgReadIndex` that arrives twice makes raft-rs 0.7 serve a stale read (as in etcd #20418): the second
//! copy starts another read-index round with the same context. Late acknowledgements of the first round then
//! complete this second round, and all earlier rounds that still wait, even if the leader has been deposed in the
//! meantime.
//!
//! A stamp consists of member id, boot epoch and sequence number. The epoch is durable before the member sends its
//! first message, so a stamp is never used again, not even after a crash. A restored cluster repeats member ids and
//! epochs, so the sequence numbers of a process begin at its [`Nonce`](crate::member::nonce::Nonce).
//!
//! A leader remembers a window of 4,096 stamps for each sender.

use std::collections::BTreeMap;

use bytes::Bytes;

/// The sender of a request, its boot epoch, and the sequence number of the request. Encoded as three big-endian
/// `u64`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    pub member: u64,
    pub epoch: u64,
    pub sequence: u64,
}

const STAMP_BYTES: usize = 24;

impl Stamp {
    pub fn encode(self) -> Bytes {
        let mut bytes = Vec::with_capacity(STAMP_BYTES);
        for part in [self.member, self.epoch, self.sequence] {
            bytes.extend_from_slice(&part.to_be_bytes());
        }
        bytes.into()
    }

    /// Returns `None` if the bytes are not a stamp. An etcd sends a context of 8 bytes instead.
    pub fn decode(bytes: &[u8]) -> Option<Stamp> {
        if bytes.len() != STAMP_BYTES {
            return None;
        }
        let part = |at: usize| u64::from_be_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        Some(Stamp { member: part(0), epoch: part(8), sequence: part(16) })
    }
}

/// [`AcceptedStamps`] remembers only for the newest `WINDOW` sequence numbers of a member whether they were
/// accepted. A stamp with an older number is refused, even if it is new. This is safe: the request is then lost, as
/// it could be on the network.
const WINDOW: u64 = 4096;

/// The stamps accepted so far, in constant memory per member.
#[derive(Debug, Default)]
pub(super) struct AcceptedStamps {
    senders: BTreeMap<u64, Window>,
}

#[derive(Debug)]
struct Window {
    epoch: u64,
    highest: u64,
    /// Bit `s % WINDOW` says whether sequence number `s` was accepted, for `s` in `(highest - WINDOW, highest]`.
    bits: Vec<u64>,
}

impl AcceptedStamps {
    /// Records the stamp, and returns whether it is new.
    pub(super) fn accept(&mut self, stamp: Stamp) -> bool {
        let window = self.senders.entry(stamp.member).or_insert_with(|| Window::new(stamp.epoch));
        if stamp.epoch < window.epoch {
            sometimes!("stamp of an earlier boot refused");
            return false;
        }
        if stamp.epoch > window.epoch {
            sometimes!("stamps of a member restart with its next boot");
            *window = Window::new(stamp.epoch);
        }
        window.accept(stamp.sequence)
    }
}

impl Window {
    fn new(epoch: u64) -> Window {
        Window { epoch, highest: 0, bits: vec![0; (WINDOW / 64) as usize] }
    }

    fn accept(&mut self, sequence: u64) -> bool {
        if sequence > self.highest {
            let from = self.highest.max(sequence.saturating_sub(WINDOW)) + 1;
            for passed in from..=sequence {
                self.set(passed, false);
            }
            self.highest = sequence;
            self.set(sequence, true);
            return true;
        }
        if self.highest - sequence >= WINDOW || self.get(sequence) {
            return false;
        }
        sometimes!("stamp taken although a newer one came before");
        self.set(sequence, true);
        true
    }

    fn get(&self, sequence: u64) -> bool {
        let bit = sequence % WINDOW;
        self.bits[(bit / 64) as usize] & (1 << (bit % 64)) != 0
    }

    fn set(&mut self, sequence: u64, accepted: bool) {
        let bit = sequence % WINDOW;
        let word = &mut self.bits[(bit / 64) as usize];
        if accepted {
            *word |= 1 << (bit % 64);
        } else {
            *word &= !(1 << (bit % 64));
        }
    }
}
