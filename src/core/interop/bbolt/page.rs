//! Decodes and encodes single pages.
//!
//! Decoding validates every offset and length, so the accessors of [`Node`] never read outside of the page.
//! References to other pages are not followed here.

use bytes::Bytes;

use super::Error;
use super::tree::Item;

pub(super) const VERSION: u32 = 2;
pub(super) const HEADER: usize = 16;
/// The size of an element in a branch or a leaf, without its key and value.
pub(super) const ELEMENT: usize = 16;
pub(super) const BUCKET: usize = 16;
pub(super) const META: usize = 64;
/// The flag of a leaf element whose value is a bucket.
pub(super) const IS_BUCKET: u64 = 1;
pub(crate) const MAX_KEY: usize = 32 << 10;
pub(super) const MAX_VALUE: usize = (1 << 31) - 2;
/// The page sizes that are accepted. bbolt accepts up to 16 MiB, but etcd uses the operating system's page size,
/// which is much smaller.
pub(super) const PAGE_SIZES: std::ops::RangeInclusive<u32> = 1 << 10..=1 << 20;

pub(super) const BRANCH: u16 = 0x01;
pub(super) const LEAF: u16 = 0x02;
pub(super) const META_PAGE: u16 = 0x04;
pub(super) const FREE_LIST: u16 = 0x10;

const MAGIC: u32 = 0xED0C_DAED;

#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub id: u64,
    pub kind: u16,
    pub count: u16,
    pub overflow: u32,
}

impl Header {
    /// Decodes the header at the start of `bytes`, which must have at least [`HEADER`] bytes.
    pub(super) fn decode(bytes: &[u8]) -> Header {
        Header { id: u64_at(bytes, 0), kind: u16_at(bytes, 8), count: u16_at(bytes, 10), overflow: u32_at(bytes, 12) }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.to_le_bytes());
        out.extend_from_slice(&self.kind.to_le_bytes());
        out.extend_from_slice(&self.count.to_le_bytes());
        out.extend_from_slice(&self.overflow.to_le_bytes());
    }
}

/// The contents of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    pub page_bytes: u32,
    pub root: u64,
    pub free_list: u64,
    /// The number of pages in use. All pages from this page number on are unused.
    pub pages: u64,
    pub transaction: u64,
}

impl Meta {
    /// Decodes and verifies the meta data that follows the header of a meta page.
    pub(super) fn decode(page: &[u8]) -> Result<Meta, Error> {
        let Some(bytes) = page.get(HEADER..HEADER + META) else {
            return Err(Error::NotBbolt(format!("{} bytes are too short for a meta page", page.len())));
        };
        match u32_at(bytes, 0) {
            MAGIC => {}
            found if found == MAGIC.swap_bytes() => {
                return Err(Error::NotBbolt(
                    "it was written on a big-endian machine, which is not supported".to_string(),
                ));
            }
            found => {
                let advice = "if it is compressed or encrypted, unpack it first";
                return Err(Error::NotBbolt(format!("its magic number is {found:08x}, not {MAGIC:08x}; {advice}")));
            }
        }
        if u32_at(bytes, 4) != VERSION {
            return Err(Error::Version { found: u32_at(bytes, 4) });
        }
        let (expected, found) = (u64_at(bytes, META - 8), fnv1a(&bytes[..META - 8]));
        if expected != found {
            return Err(Error::NotBbolt(format!(
                "the meta page's checksum is {expected:016x}, but its contents have {found:016x}"
            )));
        }
        let page_bytes = u32_at(bytes, 8);
        if !page_bytes.is_power_of_two() || !PAGE_SIZES.contains(&page_bytes) {
            return Err(Error::NotBbolt(format!("its pages have {page_bytes} bytes")));
        }
        Ok(Meta {
            page_bytes,
            root: u64_at(bytes, 16),
            free_list: u64_at(bytes, 32),
            pages: u64_at(bytes, 40),
            transaction: u64_at(bytes, 48),
        })
    }

    /// Appends the whole meta page. As in bbolt, even transactions use page 0 and odd ones page 1.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        Header { id: self.transaction % 2, kind: META_PAGE, count: 0, overflow: 0 }.encode(out);
        let start = out.len();
        for number in [MAGIC, VERSION, self.page_bytes, 0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for number in [self.root, 0, self.free_list, self.pages, self.transaction] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        let checksum = fnv1a(&out[start..]);
        out.extend_from_slice(&checksum.to_le_bytes());
        out.resize(start - HEADER + self.page_bytes as usize, 0);
    }
}

/// A validated branch or leaf: all elements lie within `bytes`, and their keys are strictly ascending.
#[derive(Clone, Debug)]
pub(super) struct Node {
    /// The number of the node's page. For an inline bucket, the number of the page that contains the bucket.
    pub id: u64,
    bytes: Bytes,
    is_leaf: bool,
    count: usize,
}

impl Node {
    /// Validates a node. `bytes` are a whole page including its overflow pages, or an inline bucket.
    pub(super) fn parse(id: u64, bytes: Bytes) -> Result<Node, Error> {
        if bytes.len() < HEADER {
            return Err(Error::damaged(id, format!("its inline bucket of {} bytes is too short", bytes.len())));
        }
        let header = Header::decode(&bytes);
        let is_leaf = match header.kind {
            LEAF => true,
            BRANCH => false,
            kind => return Err(Error::damaged(id, format!("it is neither branch nor leaf (kind {kind:#x})"))),
        };
        let node = Node { id, bytes, is_leaf, count: usize::from(header.count) };
        let data = HEADER + node.count * ELEMENT;
        let Some(mut free) = node.bytes.len().checked_sub(data) else {
            return Err(Error::damaged(
                id,
                format!("{} elements do not fit in its {} bytes", node.count, node.bytes.len()),
            ));
        };
        if !is_leaf && node.count == 0 {
            return Err(Error::damaged(id, "a branch without elements"));
        }
        let mut previous: &[u8] = &[];
        for at in 0..node.count {
            let damaged = |detail: String| Err(Error::damaged(id, format!("element {at}: {detail}")));
            let [start, key_len, value_len] = node.place(at);
            let len = key_len.saturating_add(value_len);
            // The elements together must not be longer than the page. If they could share bytes, a small page could
            // expand into an unlimited amount of data.
            let fits = start >= data as u64 && start.saturating_add(len) <= node.bytes.len() as u64;
            if !fits || len > free as u64 {
                let page = node.bytes.len();
                return damaged(format!("{len} bytes at {start} overlap others or exceed the page of {page} bytes"));
            }
            free -= len as usize;
            let key = node.key(at);
            if key.is_empty() {
                return damaged("its key is empty".to_string());
            }
            if at > 0 && key <= previous {
                return damaged(format!("its key {} is not greater than the previous one", short(key)));
            }
            previous = node.key(at);
        }
        Ok(node)
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.is_leaf
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn key(&self, at: usize) -> &[u8] {
        let [start, len, _] = self.place(at);
        &self.bytes[start as usize..(start + len) as usize]
    }

    /// The key and the value of a leaf element. They are not copied.
    pub(super) fn entry(&self, at: usize) -> (Bytes, Bytes) {
        let [start, key_len, value_len] = self.place(at).map(|n| n as usize);
        let middle = start + key_len;
        (self.bytes.slice(start..middle), self.bytes.slice(middle..middle + value_len))
    }

    pub(super) fn key_bytes(&self, at: usize) -> Bytes {
        self.entry(at).0
    }

    /// Whether a leaf element is a bucket.
    pub(super) fn is_bucket(&self, at: usize) -> bool {
        u64::from(u32_at(&self.bytes, HEADER + at * ELEMENT)) & IS_BUCKET != 0
    }

    /// The child page of a branch element.
    pub(super) fn child(&self, at: usize) -> u64 {
        u64_at(&self.bytes, HEADER + at * ELEMENT + 8)
    }

    /// Searches for `key`. The result is that of `slice::binary_search`: the key's index, or the index at which it
    /// would be inserted.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low + (high - low) / 2;
            match self.key(middle).cmp(key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// The offset of an element's key in the page, the key's length, and the value's length.
    fn place(&self, at: usize) -> [u64; 3] {
        let element = HEADER + at * ELEMENT;
        let number = |offset| u64::from(u32_at(&self.bytes, element + offset));
        if self.is_leaf {
            [element as u64 + number(4), number(8), number(12)]
        } else {
            [element as u64 + number(0), number(4), 0]
        }
    }
}

/// The size of a node with these items, including the header, but not the padding to a full page.
pub(super) fn node_bytes<'a, F: super::tree::Field + 'a>(items: impl IntoIterator<Item = &'a Item<F>>) -> usize {
    HEADER + items.into_iter().map(Item::bytes).sum::<usize>()
}

/// Appends a node to `out`. Its header is `header`, but with the number of `items` as the count.
pub(super) fn encode_node(header: Header, items: &[Item<Bytes>], out: &mut Vec<u8>) {
    let count = u16::try_from(items.len()).expect("a node is split long before it has 65,536 elements");
    Header { count, ..header }.encode(out);
    let mut place = items.len() * ELEMENT;
    for item in items {
        // `place` is the distance from the start of the element to its key.
        let numbers = [place as u32, item.key.len() as u32, item.value.len() as u32];
        if header.kind == LEAF {
            out.extend_from_slice(&(item.tag as u32).to_le_bytes());
            numbers.iter().for_each(|n| out.extend_from_slice(&n.to_le_bytes()));
        } else {
            numbers[..2].iter().for_each(|n| out.extend_from_slice(&n.to_le_bytes()));
            out.extend_from_slice(&item.tag.to_le_bytes());
        }
        place += item.key.len() + item.value.len();
        place -= ELEMENT;
    }
    for item in items {
        out.extend_from_slice(&item.key);
        out.extend_from_slice(&item.value);
    }
}

/// A key, shortened for error texts.
pub(super) fn short(key: &[u8]) -> String {
    const SHOWN: usize = 32;
    let more = if key.len() > SHOWN { "…" } else { "" };
    format!("\"{}{more}\"", key[..key.len().min(SHOWN)].escape_ascii())
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
