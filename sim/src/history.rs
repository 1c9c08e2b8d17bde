//! Client operations and their outcomes. Workloads, checkers, scenarios and pictures of runs all use these types.
//!
//! In scenario files, operations are written like this:
//!
//! ```text
//! put k 7                        get k                     range a f
//! delete k                       get k serializable        range a f serializable
//! cas k 7 8                      transfer a 60 50 and b - 10
//! cas k - 8                      compact 17
//! ```
//!
//! In `cas` and `transfer`, each key is followed by its old and its new value. [`crate::ops`] defines the
//! operations for watches, leases, locks, elections, users and the v2 API, and calls with all fields of the v3 API.
//!
//! Keys and values contain no blanks, and `-` stands for "no such key". Workloads write every value only once in a
//! run, so the value that a read returns identifies the write that it saw. `crate::requests` translates
//! operations into etcd's requests.

use std::collections::BTreeSet;
use std::fmt;

use crate::ops::{ApiOp, LeaseOp, LockOp, OpAnswer, UserOp, V2Op, WatchOp};
use crate::words::{Words, clip};

/// Stands for "no such key" in scenario files and traces. It is not allowed as a value.
const ABSENT: &str = "-";
/// The maximum length of a key or value in a scenario, in bytes. A file with a longer one is probably not a
/// scenario.
const LONGEST_WORD: usize = 65_536;
/// etcd's default limit for the number of operations in a txn.
const MOST_TXN_KEYS: usize = 128;

/// One request of a client.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    Put {
        key: String,
        value: String,
    },
    /// The request has `prev_kv` set, so that the response contains the deleted value.
    Delete {
        key: String,
    },
    Get {
        key: String,
        serializable: bool,
    },
    /// Reads all keys from `key` (included) to `end` (excluded).
    Range {
        key: String,
        end: String,
        serializable: bool,
    },
    /// A txn: if `key` has the value `old`, put `new`, otherwise get the key. If `old` is `None`, the condition is
    /// that the key does not exist.
    Cas {
        key: String,
        old: Option<String>,
        new: String,
    },
    /// A txn over several keys: if all keys have the values in `from`, put the values in `to`, otherwise get all
    /// keys. `from` and `to` name the same keys in the same order.
    Transfer {
        from: Vec<(String, Option<String>)>,
        to: Vec<(String, String)>,
    },
    Compact {
        revision: i64,
    },
    Watch(WatchOp),
    Lease(LeaseOp),
    Lock(LockOp),
    User(UserOp),
    V2(V2Op),
    Api(ApiOp),
}

/// The outcome of an operation, as far as the client knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The response to a write or a compaction. `revision` is the revision in its header. `succeeded` is false if
    /// the condition of a `Cas` or `Transfer` did not hold. In that case, `found` contains the values that were
    /// read instead, in the order of the operation's keys. After a `Delete`, `found` contains the key with its old
    /// value. In all other cases, `found` is empty.
    Done { revision: i64, succeeded: bool, found: Vec<(String, Option<String>)> },
    /// A read returned the state at this revision. For a `Get`, `found` is one pair; for a `Range`, it contains the
    /// existing keys in order. `versions` are the `version` fields of the same keys, 0 for a key that does not
    /// exist.
    Read { revision: i64, found: Vec<(String, Option<String>)>, versions: Vec<i64> },
    /// The response to an operation on a watch, a lease, a lock or a user, or to one of the v2 API. `revision` is the
    /// revision in its header, or 0 if the response has no header.
    Answer { revision: i64, answer: OpAnswer },
    /// The operation was not done and never will be. It was refused before it was proposed, or when it was applied.
    Refused { error: String },
    /// There was no response, or an ambiguous one. The operation may have been done, may still be done later, or
    /// may never be done.
    Unknown { why: String },
}

impl Operation {
    /// Whether this is a get or a range. Such operations are answered from a view of the store, and never proposed.
    pub fn is_read(&self) -> bool {
        matches!(self, Operation::Get { .. } | Operation::Range { .. })
    }

    /// Whether the operation concerns watches, leases, locks, elections, users or the v2 API, or is a call. The
    /// checkers of plain reads and writes ignore such operations.
    pub fn is_session(&self) -> bool {
        matches!(
            self,
            Operation::Watch(_)
                | Operation::Lease(_)
                | Operation::Lock(_)
                | Operation::User(_)
                | Operation::V2(_)
                | Operation::Api(_)
        )
    }

    /// Whether this is a serializable read: any member answers it from its own state, however old that is.
    pub(crate) fn is_serializable(&self) -> bool {
        matches!(self, Operation::Get { serializable: true, .. } | Operation::Range { serializable: true, .. })
    }

    /// Whether a response to this operation proves that the client's member can reach a majority. A compaction does
    /// not count: even a healthy cluster may refuse it, and a refusal proves nothing. Operations on watches, leases
    /// and locks do not count, because many of them are answered by the client's own member alone, or not at all.
    pub(crate) fn shows_progress(&self) -> bool {
        !self.is_serializable() && !self.is_session() && !matches!(self, Operation::Compact { .. })
    }

    /// The keys that the operation writes if it succeeds, with their new values; `None` means that the key is
    /// deleted.
    pub fn writes(&self) -> Vec<(&str, Option<&str>)> {
        match self {
            Operation::Put { key, value } => vec![(key, Some(value))],
            Operation::Cas { key, new, .. } => vec![(key, Some(new))],
            Operation::Transfer { to, .. } => to.iter().map(|(key, new)| (key.as_str(), Some(new.as_str()))).collect(),
            Operation::Delete { key } => vec![(key, None)],
            Operation::Get { .. } | Operation::Range { .. } | Operation::Compact { .. } => Vec::new(),
            Operation::Watch(_) | Operation::Lease(_) | Operation::Lock(_) => Vec::new(),
            Operation::User(_) | Operation::V2(_) | Operation::Api(_) => Vec::new(),
        }
    }

    /// Parses an operation as `Display` prints it. Words after the operation are left for the caller, but a call
    /// takes all.
    pub fn parse(words: &mut Words) -> Result<Operation, String> {
        let verb = words.word("what the client asks for")?;
        if let Some(ask) = WatchOp::parse(verb, words)? {
            return Ok(Operation::Watch(ask));
        }
        if let Some(ask) = LeaseOp::parse(verb, words)? {
            return Ok(Operation::Lease(ask));
        }
        if let Some(ask) = LockOp::parse(verb, words)? {
            return Ok(Operation::Lock(ask));
        }
        if let Some(ask) = UserOp::parse(verb, words)? {
            return Ok(Operation::User(ask));
        }
        if let Some(ask) = V2Op::parse(verb, words)? {
            return Ok(Operation::V2(ask));
        }
        Ok(match verb {
            "call" => Operation::Api(ApiOp::parse(&words.rest())?),
            "put" => Operation::Put { key: key(words)?, value: value(words)? },
            "delete" => Operation::Delete { key: key(words)? },
            "get" => Operation::Get { key: key(words)?, serializable: words.take("serializable") },
            "range" => {
                Operation::Range { key: key(words)?, end: key(words)?, serializable: words.take("serializable") }
            }
            "cas" => Operation::Cas { key: key(words)?, old: expected(words)?, new: value(words)? },
            "transfer" => transfer(words)?,
            "compact" => {
                let word = words.word("the revision to compact at")?;
                let revision = word.parse().map_err(|_| format!("{:?} is not a revision", clip(word)))?;
                Operation::Compact { revision }
            }
            _ => {
                return Err(format!(
                    "clients cannot {:?}; they put, delete, get, range, cas, transfer, compact, watch, grant leases, \
                     take locks, change users, use the v2 API, call",
                    clip(verb)
                ));
            }
        })
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = |serializable: &bool| if *serializable { " serializable" } else { "" };
        match self {
            Operation::Put { key, value } => write!(out, "put {key} {value}"),
            Operation::Delete { key } => write!(out, "delete {key}"),
            Operation::Get { key, serializable } => write!(out, "get {key}{}", how(serializable)),
            Operation::Range { key, end, serializable } => write!(out, "range {key} {end}{}", how(serializable)),
            Operation::Cas { key, old, new } => write!(out, "cas {key} {} {new}", or_absent(old)),
            Operation::Transfer { from, to } => {
                write!(out, "transfer")?;
                for (nth, ((key, old), (_, new))) in from.iter().zip(to).enumerate() {
                    let and = if nth == 0 { "" } else { " and" };
                    write!(out, "{and} {key} {} {new}", or_absent(old))?;
                }
                Ok(())
            }
            Operation::Compact { revision } => write!(out, "compact {revision}"),
            Operation::Watch(ask) => write!(out, "{ask}"),
            Operation::Lease(ask) => write!(out, "{ask}"),
            Operation::Lock(ask) => write!(out, "{ask}"),
            Operation::User(ask) => write!(out, "{ask}"),
            Operation::Api(ask) => write!(out, "{ask}"),
            Operation::V2(ask) => write!(out, "{ask}"),
        }
    }
}

impl fmt::Display for Outcome {
    /// Prints the outcome as the trace shows it: `done rev:17`, `read k=1.4 rev:17`, `failed rev:17 found k=1.4`,
    /// `unknown: timed out`.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Done { revision, succeeded, found } => {
                write!(out, "{} rev:{revision}", if *succeeded { "done" } else { "failed" })?;
                if !found.is_empty() {
                    write!(out, "{}", if *succeeded { " was" } else { " found" })?;
                }
                pairs(out, found)
            }
            Outcome::Read { revision, found, .. } => {
                write!(out, "read")?;
                if found.is_empty() {
                    write!(out, " nothing")?;
                }
                pairs(out, found)?;
                write!(out, " rev:{revision}")
            }
            Outcome::Answer { revision: 0, answer } => write!(out, "{answer}"),
            Outcome::Answer { revision, answer } => write!(out, "{answer} rev:{revision}"),
            Outcome::Refused { error } => write!(out, "refused {error}"),
            Outcome::Unknown { why } => write!(out, "unknown: {why}"),
        }
    }
}

fn pairs(out: &mut fmt::Formatter<'_>, found: &[(String, Option<String>)]) -> fmt::Result {
    found.iter().try_for_each(|(key, value)| write!(out, " {key}={}", or_absent(value)))
}

fn or_absent(value: &Option<String>) -> &str {
    value.as_deref().unwrap_or(ABSENT)
}

fn transfer(words: &mut Words) -> Result<Operation, String> {
    let (mut from, mut to) = (Vec::new(), Vec::new());
    let mut seen = BTreeSet::new();
    loop {
        let key = key(words)?;
        if !seen.insert(key.clone()) {
            return Err(format!("a transfer names a key once, and {:?} twice is too much", clip(&key)));
        }
        if seen.len() > MOST_TXN_KEYS {
            return Err(format!("a transfer has at most {MOST_TXN_KEYS} keys"));
        }
        from.push((key.clone(), expected(words)?));
        to.push((key, value(words)?));
        if !words.take("and") {
            return Ok(Operation::Transfer { from, to });
        }
    }
}

fn key(words: &mut Words) -> Result<String, String> {
    short(words.word("a key")?)
}

fn value(words: &mut Words) -> Result<String, String> {
    match words.word("a value")? {
        ABSENT => Err(format!("{ABSENT:?} stands for \"no such key\" and cannot be written")),
        value => short(value),
    }
}

fn expected(words: &mut Words) -> Result<Option<String>, String> {
    match words.word("the value that is expected, or - for none,")? {
        ABSENT => Ok(None),
        value => short(value).map(Some),
    }
}

fn short(word: &str) -> Result<String, String> {
    if word.len() > LONGEST_WORD {
        return Err(format!("a key or value has at most {LONGEST_WORD} bytes, this one has {}", word.len()));
    }
    Ok(word.to_owned())
}
