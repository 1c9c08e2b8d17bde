//! Finds the largest folders of a store, in bounded memory. A folder is a prefix that ends with a slash.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

pub use lockstep_proto::locksteppb::Folder;

use super::{Size, View};

/// Longer prefixes are no folders: their keys count for the folders above.
const FOLDER_BYTES: usize = 256;
/// What a row takes of the quota, beside its key and value.
pub(crate) const ROW_BYTES: u64 = 40;
/// The last folder of Kubernetes' `--etcd-prefix`: the default, and that of OpenShift.
const REGISTRIES: [&[u8]; 2] = [b"/registry/", b"/kubernetes.io/"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    /// With the history.
    Bytes,
    Keys,
}

/// The present keys, and the history: former values and deletions, which stay until a compaction.
#[derive(Clone, Copy, Debug, Default)]
struct Rows {
    live: Size,
    history: Size,
}

/// Adds up keys, which must arrive in order.
pub struct Largest {
    by: By,
    most: usize,
    /// The innermost open folder, and the length and size of each folder around it.
    path: Vec<u8>,
    open: Vec<(usize, Rows)>,
    closed: BinaryHeap<Ranked>,
}

/// The size that decides, the prefix, and its figures. So a folder ranks before those in it.
type Ranked = (Reverse<u64>, Vec<u8>, [u64; 5]);

impl Rows {
    fn total_bytes(self) -> u64 {
        let all = self.live + self.history;
        all.bytes + all.keys * ROW_BYTES
    }
}

impl Largest {
    pub fn new(by: By, most: usize) -> Largest {
        Largest { by, most, path: Vec::new(), open: Vec::new(), closed: BinaryHeap::new() }
    }

    /// Adds a key to `prefix`, and to its first `depth` folders below that.
    fn add_below(&mut self, prefix: &[u8], depth: usize, key: &[u8], size: Rows) {
        self.add(key, [prefix.len()].into_iter().chain(ends(key, prefix.len()).take(depth)), size);
    }

    /// Returns the largest first.
    fn finish(mut self) -> Vec<Folder> {
        self.close_unless(|_| false);
        let folder = |(_, prefix, [keys, bytes, history_revisions, history_bytes, total_bytes]): Ranked| Folder {
            prefix,
            keys,
            bytes,
            history_revisions,
            history_bytes,
            total_bytes,
        };
        self.closed.into_sorted_vec().into_iter().map(folder).collect()
    }

    /// Adds a key to its prefixes of these lengths.
    fn add(&mut self, key: &[u8], lengths: impl IntoIterator<Item = usize>, size: Rows) {
        if size.total_bytes() == 0 {
            return;
        }
        self.close_unless(|folder| key.starts_with(folder));
        for length in lengths {
            match self.open.binary_search_by_key(&length, |(length, _)| *length) {
                Ok(at) => {
                    let sum = &mut self.open[at].1;
                    (sum.live, sum.history) = (sum.live + size.live, sum.history + size.history);
                }
                Err(at) => self.open.insert(at, (length, size)),
            }
            self.path.extend_from_slice(key.get(self.path.len()..length).unwrap_or_default());
        }
    }

    fn close_unless(&mut self, stays: impl Fn(&[u8]) -> bool) {
        while let Some((_, size @ Rows { live, history })) = self.open.pop_if(|_| !stays(&self.path)) {
            let rank = Reverse(if self.by == By::Bytes { size.total_bytes() } else { live.keys });
            if self.closed.len() < self.most || self.closed.peek().is_some_and(|least| rank <= least.0) {
                self.closed.push((
                    rank,
                    self.path.clone(),
                    [live.keys, live.bytes, history.keys, history.bytes, size.total_bytes()],
                ));
            }
            if self.closed.len() > self.most {
                self.closed.pop();
            }
            self.path.truncate(self.open.last().map_or(0, |(length, _)| *length));
        }
    }
}

/// Refuses a search whose result could take much memory.
pub fn check(prefix: &[u8], most: usize) -> Result<(), &'static str> {
    match (prefix.len(), most) {
        (..=1_024, 1..=10_000) => Ok(()),
        (..=1_024, _) => Err("--limit must be between 1 and 10000"),
        _ => Err("the prefix must not be longer than 1024 bytes"),
    }
}

/// The largest of `prefix` and its folders, down to `depth` levels.
pub fn tree(view: &View, prefix: &[u8], depth: usize, mut largest: Largest) -> Vec<Folder> {
    let deepest = |key: &[u8]| depth.checked_sub(1).map_or(Some(0), |last| ends(key, prefix.len()).nth(last));
    let are_alike = |first: &[u8], last: &[u8]| deepest(first).is_some_and(|end| last.starts_with(&first[..end]));
    view.for_each_size(prefix, are_alike, |key, live, history| {
        largest.add_below(prefix, depth, key, Rows { live, history })
    });
    largest.finish()
}

/// The `most` largest [groups](group) by bytes, and then those by keys that are not among them.
pub fn groups(view: &View, most: usize) -> Vec<Folder> {
    let mut both = [By::Bytes, By::Keys].map(|by| Largest::new(by, most));
    let are_alike =
        |first: &[u8], last: &[u8]| matches!(place(first), (Some(_), end) if last.starts_with(&first[..end]));
    view.for_each_size(b"", are_alike, |key, live, history| {
        let length = group(key).len();
        both.iter_mut().for_each(|largest| largest.add(key, [length], Rows { live, history }));
    });
    let [by_bytes, mut by_keys] = both.map(Largest::finish);
    by_keys.retain(|folder| !by_bytes.contains(folder));
    [by_bytes, by_keys].concat()
}

/// The prefix under which a key appears in statistics: its resource of Kubernetes, or else its first two folders.
pub fn group(key: &[u8]) -> &[u8] {
    &key[..place(key).1]
}

/// What `kubectl` calls the objects in this folder, if it is that of a resource.
pub fn resource(folder: &[u8]) -> Option<String> {
    let (begin, end) = Some(place(folder)).filter(|(_, end)| *end == folder.len())?;
    let is_plain = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./-".contains(&byte));
    Some(match str::from_utf8(&folder[begin?..end - 1]).ok().filter(is_plain)? {
        "minions" => "nodes".to_owned(),
        "controllers" => "replicationcontrollers".to_owned(),
        "ingress" => "ingresses".to_owned(),
        "services/specs" => "services".to_owned(),
        "services/endpoints" => "endpoints".to_owned(),
        name => name.split_once('/').map_or(name.to_owned(), |(group, plural)| format!("{plural}.{group}")),
    })
}

/// Where the name of a key's resource begins, and where its group ends. A hosted control plane has a folder before its
/// registry.
fn place(key: &[u8]) -> (Option<usize>, usize) {
    let (mut ends, mut begin) = (ends(key, 0), 0);
    for _ in 0..2 {
        begin = ends.next().unwrap_or(begin);
        if REGISTRIES.iter().any(|name| key[..begin].ends_with(name)) {
            let has_two_parts = |end: usize| key[begin..end].contains(&b'.') || key[begin..end] == *b"services/";
            let end = ends.next().and_then(|end| if has_two_parts(end) { ends.next() } else { Some(end) });
            return (end.and(Some(begin)), end.unwrap_or(begin));
        }
    }
    (None, begin)
}

/// The lengths of a key's folders that are longer than `from`. A slash directly after that begins a name.
fn ends(key: &[u8], from: usize) -> impl Iterator<Item = usize> {
    (from + 1..key.len().min(from + FOLDER_BYTES)).filter(|at| key[*at] == b'/').map(|at| at + 1)
}
