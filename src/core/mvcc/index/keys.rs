//! The keys of a block, packed into one buffer, and the search among them.
//!
//! ```text
//!  bytes   | the prefix that all keys share | the rest of key 0 | the rest of key 1 | ...
//!  slots   for each key: the first four bytes of its rest, and where the rest ends
//! ```

use std::cmp::Ordering;

#[derive(Clone, Debug, Default)]
pub(super) struct Keys {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
    /// The length of the shared prefix.
    shared: usize,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// A search compares the rests of keys only if these numbers are equal.
    head: u32,
    end: u32,
}

/// A key in two parts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Key<'a>(&'a [u8], &'a [u8]);

/// The shared prefix may be shorter in one of two equal lists.
impl PartialEq for Keys {
    fn eq(&self, other: &Keys) -> bool {
        let is_equal = |at| self.get(at).bytes().eq(other.get(at).bytes());
        self.slots.len() == other.slots.len() && (0..self.slots.len()).all(is_equal)
    }
}

impl Keys {
    /// The keys must ascend.
    pub(super) fn of<'a>(keys: impl DoubleEndedIterator<Item = Key<'a>> + Clone) -> Keys {
        let (Some(first), Some(last)) = (keys.clone().next(), keys.clone().next_back()) else { return Keys::default() };
        let shared = first.shared_len(last);
        let (count, rests) = keys.clone().fold((0, 0), |(count, rests), key| (count + 1, rests + key.len() - shared));
        let mut packed = Keys { bytes: Vec::with_capacity(shared + rests), slots: Vec::with_capacity(count), shared };
        packed.bytes.extend(first.bytes().take(shared));
        for key in keys {
            let start = packed.bytes.len();
            key.append_after(shared, &mut packed.bytes);
            packed.slots.push(Slot { head: head(&packed.bytes[start..]), end: offset(packed.bytes.len()) });
        }
        packed
    }

    /// The bytes of all keys, with their prefix once.
    pub(super) fn packed_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn get(&self, at: usize) -> Key<'_> {
        Key(&self.bytes[..self.shared], self.rest(at))
    }

    /// The position of the key, or the one at which it belongs.
    pub(super) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let shared = &self.bytes[..self.shared];
        let Some(rest) = key.strip_prefix(shared) else { return Err(if key < shared { 0 } else { self.slots.len() }) };
        let head = head(rest);
        let mut from = count_below(&self.slots, head);
        let mut to = match self.slots.get(from + 1) {
            Some(next) if next.head == head => from + self.slots[from..].partition_point(|slot| slot.head == head),
            _ => from + usize::from(self.slots.get(from).is_some_and(|slot| slot.head == head)),
        };
        while from < to {
            let middle = from.midpoint(to);
            match self.rest(middle).cmp(rest) {
                Ordering::Less => from = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => to = middle,
            }
        }
        Err(from)
    }

    /// `at` is what [`Keys::find`] has returned for this key.
    pub(super) fn insert(&mut self, at: usize, key: &[u8]) {
        let Some(rest) = key.strip_prefix(&self.bytes[..self.shared]).filter(|_| !self.slots.is_empty()) else {
            let old = |from, to| (from..to).map(|nth| self.get(nth));
            *self = Keys::of(old(0, at).chain([Key::whole(key)]).chain(old(at, self.slots.len())));
            return;
        };
        let start = self.start(at);
        let old_end = self.bytes.len();
        make_room(&mut self.bytes, rest.len());
        self.bytes.extend_from_slice(rest);
        self.bytes.copy_within(start..old_end, start + rest.len());
        self.bytes[start..start + rest.len()].copy_from_slice(rest);
        make_room(&mut self.slots, 1);
        self.slots.insert(at, Slot { head: head(rest), end: offset(start) });
        let added = offset(self.bytes.len()) - offset(old_end);
        self.slots[at..].iter_mut().for_each(|slot| slot.end += added);
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(self.shared, |before| self.slots[before].end as usize)
    }

    fn rest(&self, at: usize) -> &[u8] {
        &self.bytes[self.start(at)..self.slots[at].end as usize]
    }
}

impl<'a> Key<'a> {
    pub(super) fn whole(key: &'a [u8]) -> Key<'a> {
        Key(&[], key)
    }

    pub(super) fn len(self) -> usize {
        self.0.len() + self.1.len()
    }

    pub(super) fn to_vec(self) -> Vec<u8> {
        [self.0, self.1].concat()
    }

    /// The whole key, in a buffer that the caller uses for many keys.
    pub(super) fn read(self, buffer: &mut Vec<u8>) -> &[u8] {
        buffer.clear();
        self.append_after(0, buffer);
        buffer
    }

    /// The shortest key that is above `below`, and not above this one.
    pub(super) fn separator(self, below: Key<'_>) -> Box<[u8]> {
        self.bytes().take(self.shared_len(below) + 1).collect()
    }

    fn shared_len(self, other: Key<'_>) -> usize {
        self.bytes().zip(other.bytes()).take_while(|(a, b)| a == b).count()
    }

    fn bytes(self) -> impl Iterator<Item = u8> {
        self.0.iter().chain(self.1).copied()
    }

    fn append_after(self, skipped: usize, to: &mut Vec<u8>) {
        to.extend_from_slice(&self.0[skipped.min(self.0.len())..]);
        to.extend_from_slice(&self.1[skipped.saturating_sub(self.0.len())..]);
    }
}

/// Lets a list grow by an eighth. Doubling would leave a quarter of the index unused.
pub(super) fn make_room<T>(list: &mut Vec<T>, more: usize) {
    if list.capacity() - list.len() < more {
        list.reserve_exact(more + (list.len() / 8).max(3 * more.min(64)));
    }
}

/// The number of heads below `head`. The slots are seldom in the processor's cache, and each step of a binary search
/// would wait for the one before. These reads, one for each cache line, do not depend on each other.
fn count_below(slots: &[Slot], head: u32) -> usize {
    const LINE: usize = 8;
    let from = slots.chunks_exact(LINE).filter(|line| line[LINE - 1].head < head).count() * LINE;
    from + slots[from..].iter().take(LINE).filter(|slot| slot.head < head).count()
}

/// A greater rest never has a smaller head, but different ones may have equal heads.
fn head(rest: &[u8]) -> u32 {
    let bytes = rest.first_chunk().copied();
    u32::from_be_bytes(bytes.unwrap_or_else(|| std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0))))
}

fn offset(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a block of long keys is split long before it has 4 GiB")
}
