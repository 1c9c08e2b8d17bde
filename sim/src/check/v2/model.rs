//! A slow model of the v2 tree: a flat list of paths that is searched from one end to the other. Answers and events are
//! texts, in the notation of [`crate::ops::v2`]. The model shares no code with the product.

use std::collections::BTreeMap;

use lockstep_proto::etcdserverpb::V2Request;

/// The index of a new tree. The event with the next index is the first in [`Model::since`].
const FIRST_INDEX: u64 = 3;
/// The number of events that watches can ask for.
const EVENTS: u64 = 1_000;

/// The nodes of a tree by their paths.
pub type Entries = BTreeMap<String, Entry>;

#[derive(Clone, Debug)]
pub struct Entry {
    /// `None` for a directory.
    pub value: Option<String>,
    pub expires: i64,
    pub created: u64,
    pub modified: u64,
    /// Counts the nodes. Of the nodes that expire at the same time, the oldest is removed first.
    number: u64,
}

#[derive(Clone, Debug)]
pub struct Watcher {
    pub id: u64,
    pub key: String,
    pub is_recursive: bool,
    pub is_stream: bool,
    pub since: u64,
}

#[derive(Debug)]
pub struct Event {
    pub index: u64,
    pub text: String,
    action: &'static str,
    key: String,
    /// The paths of the nodes that the event has removed.
    removed: Vec<String>,
    removes_directory: bool,
    is_refresh: bool,
}

#[derive(Debug)]
pub struct Model {
    pub index: u64,
    pub entries: Entries,
    pub watchers: Vec<Watcher>,
    /// The watchers that were notified since this was last cleared, with the index of the event.
    pub notices: Vec<(u64, u64)>,
    events: Vec<Event>,
    /// The number of nodes that were ever created.
    nodes: u64,
}

type Refusal = (u16, String);

impl Watcher {
    /// How often the watcher is notified of an event: a stream twice, if the event removes the watched node.
    pub(crate) fn hears(&self, event: &Event) -> usize {
        let is_exact = self.key == event.key;
        let is_below = is_within(&self.key, &event.key);
        let is_hidden = is_below && event.key[self.key.len()..].contains("/_");
        if event.is_refresh || event.index < self.since || is_hidden && !is_exact {
            return 0;
        }
        let is_removed = event.removed.contains(&self.key);
        let times = usize::from(is_removed) + usize::from(is_exact || self.is_recursive && is_below);
        if self.is_stream { times } else { times.min(1) }
    }

    /// Whether the event removes the watched node, if there is one. A member that has received the event in a snapshot
    /// does not know whether there was one, and notifies the watcher.
    pub(crate) fn may_be_removed_by(&self, event: &Event) -> bool {
        !event.removed.is_empty() && is_within(&event.key, &self.key)
    }
}

impl Default for Model {
    fn default() -> Model {
        Model::new()
    }
}

impl Model {
    pub fn new() -> Model {
        let directory = || Entry { value: None, expires: 0, created: 0, modified: 0, number: 0 };
        let entries = ["/", "/0", "/1"].map(|path| (path.to_owned(), directory())).into();
        let (watchers, notices, events) = (Vec::new(), Vec::new(), Vec::new());
        Model { index: FIRST_INDEX, entries, watchers, notices, events, nodes: 0 }
    }

    pub fn apply(&mut self, r: &V2Request) -> Result<String, String> {
        let index = self.index;
        self.run(r).map_err(|refusal| refused(refusal, index))
    }

    /// The events from an index on.
    pub fn since(&self, index: u64) -> &[Event] {
        let before = index.saturating_sub(FIRST_INDEX + 1) as usize;
        &self.events[before.min(self.events.len())..]
    }

    /// The event of the past that ends a watch at once, at a member whose tree has this index.
    pub fn past(&self, watcher: &Watcher, index: u64) -> Result<Option<&Event>, String> {
        let Watcher { key, since, is_recursive, .. } = watcher;
        let first = (index - index.min(EVENTS - 1)).max(1);
        if *since < first {
            return Err(format!("401 the requested history has been cleared [{first}/{since}] {index}"));
        }
        let events = self.since(*since).iter().take_while(|event| event.index <= index);
        let found = events.filter(|event| !event.is_refresh).find(|event| {
            *key == event.key
                || *is_recursive && is_within(key, &event.key)
                || event.removes_directory && event.action != "compareAndDelete" && key.starts_with(&event.key)
        });
        Ok(found)
    }

    /// Begins a watch. Returns the event of the past that ends it at once, if there is one.
    pub fn watch(&mut self, watcher: Watcher) -> Result<Option<String>, String> {
        let found = self.past(&watcher, self.index)?.map(|event| event.text.clone());
        if found.is_none() {
            self.watchers.push(watcher);
        }
        Ok(found)
    }

    fn run(&mut self, r: &V2Request) -> Result<String, Refusal> {
        let mut key = clean(std::str::from_utf8(&r.path).expect("a text"));
        let (now, compares) = (r.time, r.prev_index > 0 || !r.prev_value.is_empty());
        let refuse = |code, cause: &str| Err((code, cause.to_owned()));
        let writable = |key: &str| if ["/", "/0", "/1"].contains(&key) { Err((107, "/".to_owned())) } else { Ok(()) };
        match (&*r.method, r.prev_exist) {
            ("SYNC", _) => {
                let due = |model: &Model| {
                    let due = model.entries.iter().filter(|(_, entry)| entry.expires != 0 && entry.expires <= now);
                    due.min_by_key(|(_, entry)| (entry.expires, entry.number)).map(|(key, _)| key.clone())
                };
                while let Some(key) = due(self) {
                    self.remove("expire", &key, now);
                }
                Ok("synced".to_owned())
            }
            ("QGET", _) => {
                let entry = find(&self.entries, &key)?;
                Ok(format!("{key} {} at {}", show(entry, now), self.index))
            }
            ("POST", _) | ("PUT", Some(false)) => {
                if r.method == "POST" {
                    key = clean(&format!("{key}/{:020}", self.index + 1));
                }
                writable(&key)?;
                match find(&self.entries, &key) {
                    Ok(_) => refuse(105, &key),
                    Err((100, _)) => Ok(self.put("create", &key, r, text(&r.val), None)),
                    Err(refusal) => Err(refusal),
                }
            }
            ("PUT", _) if compares => {
                writable(&key)?;
                self.compare(&key, r)?;
                Ok(self.write("compareAndSwap", &key, r))
            }
            ("PUT", Some(true)) => {
                writable(&key)?;
                if find(&self.entries, &key)?.value.is_none() && !r.val.is_empty() {
                    return refuse(102, &key);
                }
                Ok(self.write("update", &key, r))
            }
            ("PUT", None) => {
                let former = match find(&self.entries, &key) {
                    Ok(entry) => Some(entry.clone()),
                    Err((100, _)) if r.refresh != Some(true) => None,
                    Err(refusal) => return Err(refusal),
                };
                writable(&key)?;
                let mut value = text(&r.val);
                if let Some(former) = &former {
                    let Some(known) = &former.value else { return refuse(102, &key) };
                    if r.refresh == Some(true) {
                        value = known.clone();
                    }
                }
                Ok(self.put("set", &key, r, value, former))
            }
            ("DELETE", _) if compares => {
                self.compare(&key, r)?;
                Ok(self.remove("compareAndDelete", &key, now))
            }
            ("DELETE", _) => {
                writable(&key)?;
                let is_directory = find(&self.entries, &key)?.value.is_none();
                if is_directory && !r.dir && !r.recursive {
                    return refuse(102, &key);
                }
                if self.below(&key).len() > 1 && !r.recursive {
                    return refuse(108, &key);
                }
                Ok(self.remove("delete", &key, now))
            }
            other => panic!("{other:?}"),
        }
    }

    fn compare(&self, key: &str, r: &V2Request) -> Result<(), Refusal> {
        let entry = find(&self.entries, key)?;
        let Some(value) = &entry.value else { return Err((102, key.to_owned())) };
        let (expected, index) = (text(&r.prev_value), r.prev_index);
        let mut causes = Vec::new();
        if !expected.is_empty() && expected != *value {
            causes.push(format!("[{expected} != {value}]"));
        }
        if index != 0 && index != entry.modified {
            causes.push(format!("[{index} != {}]", entry.modified));
        }
        if causes.is_empty() { Ok(()) } else { Err((101, causes.join(" "))) }
    }

    fn put(&mut self, action: &'static str, key: &str, r: &V2Request, value: String, former: Option<Entry>) -> String {
        let (created, modified) = (self.index + 1, self.index + 1);
        for (end, _) in key.match_indices('/').skip(1) {
            let number = self.nodes + 1;
            self.entries.entry(key[..end].to_owned()).or_insert_with(|| {
                self.nodes = number;
                Entry { value: None, expires: 0, created, modified, number }
            });
        }
        self.nodes += 1;
        let number = former.as_ref().map_or(self.nodes, |former| former.number);
        // 2000-01-01
        let expires = if r.expiration < 946_684_800_000_000_000 { 0 } else { r.expiration };
        let entry = Entry { value: (!r.dir).then_some(value), expires, created, modified, number };
        self.entries.insert(key.to_owned(), entry.clone());
        let is_refresh = action == "set" && r.refresh == Some(true);
        self.record(action, key, show(&entry, r.time), former.map(|f| show(&f, r.time)), is_refresh)
    }

    fn write(&mut self, action: &'static str, key: &str, r: &V2Request) -> String {
        let index = self.index + 1;
        let entry = self.entries.get_mut(key).expect("it was found");
        let former = show(entry, r.time);
        let is_refresh = r.refresh == Some(true);
        if let Some(value) = &mut entry.value {
            if !is_refresh {
                *value = text(&r.val);
            }
            entry.modified = index;
        }
        entry.expires = r.expiration;
        let shown = show(&Entry { modified: index, ..entry.clone() }, r.time);
        self.record(action, key, shown, Some(former), is_refresh)
    }

    fn remove(&mut self, action: &'static str, key: &str, now: i64) -> String {
        let entry = self.entries[key].clone();
        let what = if entry.value.is_none() { "directory" } else { "nothing" };
        let shown = format!("{what} {} {}", self.index + 1, entry.created);
        // The watchers are notified before the nodes are gone.
        let text = self.record(action, key, shown, Some(show(&entry, now)), false);
        for path in self.below(key) {
            self.entries.remove(&path);
        }
        text
    }

    fn below(&self, key: &str) -> Vec<String> {
        self.entries.keys().filter(|path| is_within(key, path)).cloned().collect()
    }

    fn record(
        &mut self,
        action: &'static str,
        key: &str,
        node: String,
        previous: Option<String>,
        is_refresh: bool,
    ) -> String {
        self.index += 1;
        let was = previous.map_or_else(String::new, |previous| format!(" was {previous}"));
        let text = format!("{action} {key} {node}{was}");
        let removes = ["delete", "compareAndDelete", "expire"].contains(&action);
        let event = Event {
            index: self.index,
            text: text.clone(),
            action,
            key: key.to_owned(),
            removed: if removes { self.below(key) } else { Vec::new() },
            removes_directory: removes && self.entries[key].value.is_none(),
            is_refresh,
        };
        self.watchers.retain(|watcher| {
            let times = watcher.hears(&event);
            self.notices.extend(vec![(watcher.id, event.index); times]);
            times == 0 || watcher.is_stream
        });
        self.events.push(event);
        text
    }
}

/// Reads a node and everything below it, from a tree with this index. TTLs are counted from the year 1970.
pub fn read(entries: &Entries, key: &str, index: u64) -> Result<String, String> {
    find(entries, key).map_err(|refusal| refused(refusal, index))?;
    let nodes = entries.iter().filter(|(path, _)| is_within(key, path));
    Ok(nodes.map(|(path, entry)| format!("{path} {}", show(entry, 0))).collect::<Vec<_>>().join(", "))
}

fn refused((code, cause): Refusal, index: u64) -> String {
    format!("{code} {cause} {index}")
}

fn find<'a>(entries: &'a Entries, key: &str) -> Result<&'a Entry, Refusal> {
    for (end, _) in key.match_indices('/').skip(1).chain([(key.len(), "")]) {
        let path = &key[..end];
        match entries.get(path) {
            None => return Err((100, path.to_owned())),
            Some(entry) if end < key.len() && entry.value.is_some() => return Err((104, path.to_owned())),
            Some(_) => {}
        }
    }
    Ok(&entries[key])
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("a text")
}

fn show(entry: &Entry, now: i64) -> String {
    let Entry { value, expires, created, modified, .. } = entry;
    let value = value.as_ref().map_or("directory".to_owned(), |value| format!("{value:?}"));
    let ttl = match expires {
        0 => String::new(),
        // An answer to a read has no time of its own.
        at if now == 0 => format!(" ttl 0 {at}"),
        at => format!(" ttl {} {at}", -(now - at).div_euclid(1_000_000_000)),
    };
    format!("{value}{ttl} {modified} {created}")
}

pub fn clean(path: &str) -> String {
    let mut names: Vec<&str> = Vec::new();
    for name in path.split('/').filter(|name| !["", "."].contains(name)) {
        match name {
            ".." => names.truncate(names.len().saturating_sub(1)),
            name => names.push(name),
        }
    }
    format!("/{}", names.join("/"))
}

fn is_within(directory: &str, path: &str) -> bool {
    path == directory || directory == "/" || path.starts_with(&format!("{directory}/"))
}
