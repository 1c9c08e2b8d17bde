//! Finds the largest folders, keys and Kubernetes namespaces of a store, in bounded memory. A folder is a prefix that
//! ends with a slash.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::AddAssign;

pub use lockstep_proto::locksteppb::Folder;
use lockstep_proto::locksteppb::{SizesRequest, SizesResponse};

use super::{Size, View};

/// Longer prefixes are no folders: their keys count for the folders above.
const FOLDER_BYTES: usize = 256;
/// Of a longer key, a result has one byte more than this, which marks it as cut.
pub const MAX_KEY_BYTES: usize = 1_024;
/// One pass over the keys sums up so many namespaces.
const NAMESPACES_PER_PASS: usize = 32_768;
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

/// The parts of the key of a Kubernetes object.
#[derive(Clone, Copy, Debug)]
pub struct ObjectKey<'a> {
    /// Such as `pods`, `services/specs` or `example.com/databases`.
    pub resource: &'a [u8],
    /// `None` for a cluster-scoped object, which includes a Namespace.
    pub namespace: Option<&'a [u8]>,
    pub name: &'a [u8],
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

impl<'a> ObjectKey<'a> {
    /// Takes what follows a key's [`registry`]. Returns `None` if a part is empty, or if there are too few or too many.
    pub fn parse(below_registry: &'a [u8]) -> Option<ObjectKey<'a>> {
        let mut parts = below_registry.split(|byte| *byte == b'/');
        if parts.clone().any(<[u8]>::is_empty) {
            return None;
        }
        let first = parts.next()?;
        let length = if is_api_group(first) { first.len() + 1 + parts.next()?.len() } else { first.len() };
        let resource = &below_registry[..length];
        match [parts.next(), parts.next(), parts.next()] {
            [Some(name), None, _] => Some(ObjectKey { resource, namespace: None, name }),
            [namespace, Some(name), None] => Some(ObjectKey { resource, namespace, name }),
            _ => None,
        }
    }
}

impl Rows {
    fn total_bytes(self) -> u64 {
        quota_bytes(self.live + self.history)
    }
}

impl AddAssign for Rows {
    fn add_assign(&mut self, more: Rows) {
        self.live += more.live;
        self.history += more.history;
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
                Ok(at) => self.open[at].1 += size,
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
pub fn check(request: &SizesRequest) -> Result<(), &'static str> {
    match (request.prefix.len(), request.limit, request.key_limit.max(request.namespace_limit)) {
        (..=1_024, 1..=10_000, ..=10_000) => Ok(()),
        (..=1_024, _, _) => Err("--limit must be between 1 and 10000"),
        _ => Err("the prefix must not be longer than 1024 bytes"),
    }
}

/// Answers a request that has passed [`check`].
pub fn sizes(view: &View, request: &SizesRequest) -> SizesResponse {
    let SizesRequest { ref prefix, depth, limit, by_keys, key_limit, namespace_limit, is_brief } = *request;
    let by = if by_keys { By::Keys } else { By::Bytes };
    let mut response = SizesResponse {
        folders: tree(view, prefix, depth as usize, Largest::new(by, limit as usize)),
        ..SizesResponse::default()
    };
    if key_limit > 0 {
        response.keys = keys(view, prefix, Largest::new(By::Bytes, key_limit as usize));
    }
    if namespace_limit > 0 {
        response.namespaces = namespaces(view, prefix, is_brief, Largest::new(by, namespace_limit as usize));
    }
    response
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

/// The prefix of a key up to and including `/registry/` or `/kubernetes.io/`. A hosted control plane has a folder
/// before that.
pub fn registry(key: &[u8]) -> Option<&[u8]> {
    ends(key, 0).take(2).map(|end| &key[..end]).find(|folder| REGISTRIES.iter().any(|name| folder.ends_with(name)))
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

/// The largest single keys below `prefix`.
fn keys(view: &View, prefix: &[u8], mut largest: Largest) -> Vec<Folder> {
    view.for_each_heavy_key(prefix, quota_bytes, |key, live, history| {
        largest.add(key, [key.len().min(MAX_KEY_BYTES + 1)], Rows { live, history });
        largest.close_unless(|_| false);
        let least = largest.closed.peek().filter(|_| largest.closed.len() == largest.most);
        least.map_or(0, |(Reverse(total_bytes), ..)| *total_bytes)
    });
    largest.finish()
}

/// The largest [scopes](scope) below `prefix`. Each resource has a part of a namespace, so no sum is complete before
/// the last key. A pass therefore sums up only the first names, and leaves the others to the next pass.
fn namespaces(view: &View, prefix: &[u8], is_brief: bool, mut largest: Largest) -> Vec<Folder> {
    let mut next = Some(Vec::<u8>::new());
    while let Some(first) = next.take() {
        let mut sums = BTreeMap::<Vec<u8>, Rows>::new();
        let mut add = |name: &[u8], size: Rows| {
            if name < first.as_slice() || next.as_deref().is_some_and(|next| name >= next || is_brief) {
                return;
            }
            match sums.get_mut(name) {
                Some(sum) => *sum += size,
                None => _ = sums.insert(name.to_vec(), size),
            }
            if sums.len() > NAMESPACES_PER_PASS {
                next = sums.pop_last().map(|(name, _)| name);
            }
        };
        // Neighbours usually have the same scope, and then need only one search in the map.
        let (mut name, mut former, mut sum) = (Vec::<u8>::new(), Vec::<u8>::new(), Rows::default());
        view.for_each_size(prefix, have_same_scope, |key, live, history| {
            name.clear();
            scope(key).0.into_iter().for_each(|part| name.extend_from_slice(part));
            if name != former {
                add(&former, std::mem::take(&mut sum));
                std::mem::swap(&mut name, &mut former);
            }
            sum += Rows { live, history };
        });
        add(&former, sum);
        if is_brief && next.is_some() {
            return Vec::new();
        }
        sums.into_iter().for_each(|(name, size)| largest.add(&name, [name.len()], size));
    }
    largest.finish()
}

/// The registry and the namespace of a key, and the length of the folder that decides them. A cluster-scoped object has
/// an empty namespace, and a key outside of all resources also has an empty registry.
fn scope(key: &[u8]) -> ([&[u8]; 2], usize) {
    let (begin, end) = place(key);
    let root = &key[..begin.unwrap_or(0)];
    match begin.and_then(|_| ends(key, end).next()) {
        Some(after) => ([root, &key[end..after - 1]], after),
        None => ([root, &key[..0]], end),
    }
}

/// Whether all keys between these two have their [`scope`]. All objects of a resource have a namespace, or none.
fn have_same_scope(first: &[u8], last: &[u8]) -> bool {
    let (parts, length) = scope(first);
    let may_hold_resources = || parts[0].is_empty() && (registry(first).is_some() || ends(first, 0).nth(1).is_none());
    last.starts_with(&first[..length]) && scope(last).0 == parts && !may_hold_resources()
}

fn quota_bytes(rows: Size) -> u64 {
    rows.bytes + rows.keys * ROW_BYTES
}

/// Whether a resource that begins with this folder has a second one.
fn is_api_group(folder: &[u8]) -> bool {
    folder.contains(&b'.') || folder == b"services"
}

/// Where the name of a key's resource begins, and where its group ends. A hosted control plane has a folder before its
/// registry.
fn place(key: &[u8]) -> (Option<usize>, usize) {
    let (mut ends, mut begin) = (ends(key, 0), 0);
    for _ in 0..2 {
        begin = ends.next().unwrap_or(begin);
        if REGISTRIES.iter().any(|name| key[..begin].ends_with(name)) {
            let has_two_parts = |end: usize| is_api_group(&key[begin..end - 1]);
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
