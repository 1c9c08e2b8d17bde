//! Requests of the v2 API. Each has the HTTP method and the parameters that a client sends, in this order:
//!
//! ```text
//! v2-put /a/b value 1.4 ttl 3                sets a key, which expires after 3 s
//! v2-put /a/b value 1.5 prevValue 1.4        sets the key if it has this value; also `prevIndex 17`
//! v2-put /a/b value 1.5 prevExist false      creates a key; `true`: updates it
//! v2-put /a prevExist false dir              creates a directory
//! v2-put /a/b ttl 3 prevExist true refresh   changes only the TTL, and wakes no watcher
//! v2-post /a value 1.6                       creates a key in `/a` whose name is the next number
//! v2-delete /a recursive                     also `dir`, `prevValue 1.4`, `prevIndex 17`
//! v2-get /a                                  reads a node and all below it, as its member knows them
//! v2-get /a quorum                           the same, with all changes that were complete before
//! v2-wait /a waitIndex 17 recursive stream   waits for changes, beside further requests; ends the client's last wait
//! ```
//!
//! Answers are compared as texts. [`event_text`], [`image_text`], [`error_text`] and `listing` make them from the
//! product's answers, and [`crate::check::v2::model`] makes its own.
//!
//! The order of a write's parameters is `value`, `ttl`, `prevValue`, `prevIndex`, `prevExist`, and then the flags
//! `dir`, `recursive` and `refresh`.

use std::fmt;

use lockstep_core::member::apply::Response;
use lockstep_core::member::v2::{Answer, Error, Event, Found, Image, KEYS, Watch};
use lockstep_proto::etcdserverpb::V2Request;

use super::OpAnswer;
use super::lock::word;
use crate::history::Outcome;
use crate::words::{Words, text};

/// The longest TTL that a scenario may request.
const MOST_TTL_S: u64 = 86_400;
/// The text of the answer to a `v2-wait` without an event of the past.
pub(crate) const WAITS: &str = "waits";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Method {
    Put,
    Post,
    Delete,
    Get,
    Wait,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct V2Op {
    pub method: Method,
    pub key: String,
    pub value: Option<String>,
    pub ttl_s: Option<u64>,
    pub prev_value: Option<String>,
    pub prev_index: Option<u64>,
    pub prev_exist: Option<bool>,
    pub wait_index: Option<u64>,
    pub dir: bool,
    pub recursive: bool,
    pub refresh: bool,
    pub quorum: bool,
    pub stream: bool,
}

/// What a client reads in an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct V2Answer {
    /// The tree's index in the answer.
    pub index: u64,
    pub result: Result<String, String>,
}

impl Method {
    const ALL: [(Method, &'static str); 5] = [
        (Method::Put, "v2-put"),
        (Method::Post, "v2-post"),
        (Method::Delete, "v2-delete"),
        (Method::Get, "v2-get"),
        (Method::Wait, "v2-wait"),
    ];
}

impl V2Op {
    pub fn new(method: Method, key: String) -> V2Op {
        V2Op {
            method,
            key,
            value: None,
            ttl_s: None,
            prev_value: None,
            prev_index: None,
            prev_exist: None,
            wait_index: None,
            dir: false,
            recursive: false,
            refresh: false,
            quorum: false,
            stream: false,
        }
    }

    /// The path in the tree.
    pub fn path(&self) -> String {
        format!("{KEYS}{}", self.key)
    }

    /// Whether the request goes through the log.
    pub(crate) fn is_write(&self) -> bool {
        matches!(self.method, Method::Put | Method::Post | Method::Delete)
    }

    /// The request that a member proposes. `now` is its wall clock, in nanoseconds of Unix time.
    pub fn request(&self, now: i64) -> V2Request {
        let method = match self.method {
            Method::Put => "PUT",
            Method::Post => "POST",
            Method::Delete => "DELETE",
            Method::Get | Method::Wait => unreachable!("{self} is not proposed"),
        };
        V2Request {
            method: method.to_owned(),
            path: self.path().into_bytes(),
            val: self.value.clone().unwrap_or_default().into_bytes(),
            dir: self.dir,
            prev_value: self.prev_value.clone().unwrap_or_default().into_bytes(),
            prev_index: self.prev_index.unwrap_or_default(),
            prev_exist: self.prev_exist,
            expiration: self.ttl_s.map_or(0, |ttl_s| now + ttl_s as i64 * 1_000_000_000),
            recursive: self.recursive,
            refresh: self.refresh.then_some(true),
            time: now,
            ..V2Request::default()
        }
    }

    /// The watch that a member begins for a `v2-wait`.
    pub fn watch(&self, id: u64) -> Watch {
        Watch {
            id,
            key: self.path().into_bytes(),
            is_recursive: self.recursive,
            is_stream: self.stream,
            since: self.wait_index.unwrap_or_default(),
        }
    }

    pub fn outcome(&self, response: &Response) -> Outcome {
        let Response::V2(answer) = response else { panic!("unexpected answer to {self}: {response:?}") };
        let (index, result) = match &**answer {
            Err(error) => (error.index, Err(error_text(error))),
            Ok(Answer::Changed(event)) => (event.index(), Ok(event_text(event))),
            Ok(Answer::Found(found)) => (found.index, Ok(listing(found))),
            Ok(Answer::Watching(watching)) => {
                let event = watching.event.as_ref().map(|event| event_text(event));
                (watching.index, Ok(event.unwrap_or_else(|| WAITS.to_owned())))
            }
            Ok(other) => panic!("unexpected answer to {self}: {other:?}"),
        };
        Outcome::Answer { revision: 0, answer: OpAnswer::V2(V2Answer { index, result }) }
    }

    pub fn parse(verb: &str, words: &mut Words) -> Result<Option<V2Op>, String> {
        let Some((method, _)) = Method::ALL.into_iter().find(|(_, name)| *name == verb) else { return Ok(None) };
        let key = word(words, "a key")?;
        if !key.starts_with('/') {
            return Err(format!("{key:?} is no key of the v2 API, because it does not begin with a slash"));
        }
        let mut op = V2Op::new(method, key);
        if words.take("value") {
            op.value = Some(word(words, "a value")?);
        }
        if words.take("ttl") {
            op.ttl_s = Some(words.number("seconds")?);
        }
        if words.take("prevValue") {
            op.prev_value = Some(word(words, "a value")?);
        }
        if words.take("prevIndex") {
            op.prev_index = Some(words.number("an index")?);
        }
        if words.take("prevExist") {
            op.prev_exist = Some(words.word("true or false")?.parse().map_err(|_| "prevExist is true or false")?);
        }
        if words.take("waitIndex") {
            op.wait_index = Some(words.number("an index")?);
        }
        op.dir = words.take("dir");
        op.recursive = words.take("recursive");
        op.refresh = words.take("refresh");
        op.quorum = words.take("quorum");
        op.stream = words.take("stream");
        // The HTTP part of a real member refuses such requests.
        if op.refresh && (op.ttl_s.is_none() || op.value.is_some()) {
            return Err("a refresh has a TTL and no value".into());
        }
        if op.ttl_s.is_some_and(|ttl_s| ttl_s > MOST_TTL_S) {
            return Err(format!("a TTL is at most {MOST_TTL_S} seconds"));
        }
        Ok(Some(op))
    }
}

impl fmt::Display for V2Op {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", Method::ALL[self.method as usize].1, self.key)?;
        let number = |number: Option<u64>| number.map(|number| number.to_string());
        let fields = [
            ("value", self.value.clone()),
            ("ttl", number(self.ttl_s)),
            ("prevValue", self.prev_value.clone()),
            ("prevIndex", number(self.prev_index)),
            ("prevExist", self.prev_exist.map(|exists| exists.to_string())),
            ("waitIndex", number(self.wait_index)),
        ];
        for (name, value) in fields {
            value.map_or(Ok(()), |value| write!(out, " {name} {value}"))?;
        }
        let flags = [
            ("dir", self.dir),
            ("recursive", self.recursive),
            ("refresh", self.refresh),
            ("quorum", self.quorum),
            ("stream", self.stream),
        ];
        flags.iter().filter(|(_, is_on)| *is_on).try_for_each(|(name, _)| write!(out, " {name}"))
    }
}

impl fmt::Display for V2Answer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.result {
            Ok(text) => write!(out, "{text} index:{}", self.index),
            Err(text) => write!(out, "error {text}"),
        }
    }
}

/// `set /1/a "1.4" 17 4 was "1.3" 9 4`: action, path, and the node after and before it.
pub fn event_text(event: &Event) -> String {
    let was = event.previous.as_ref().map_or_else(String::new, |image| format!(" was {}", image_text(image)));
    format!("{} {} {}{was}", event.action.name(), text(&event.key), image_text(&event.node))
}

/// `"1.4" ttl 3 1700000007000000000 17 4`: value, remaining seconds, expiration, modified and created index.
pub fn image_text(image: &Image) -> String {
    let value = match &image.value {
        Some(value) => format!("{:?}", text(value)),
        None if image.is_dir => "directory".to_owned(),
        None => "nothing".to_owned(),
    };
    let ttl = if image.expires == 0 { String::new() } else { format!(" ttl {} {}", image.ttl_s, image.expires) };
    format!("{value}{ttl} {} {}", image.modified, image.created)
}

/// `101 [1.3 != 1.4] 17`: code, cause and index.
pub fn error_text(error: &Error) -> String {
    format!("{} {} {}", error.code as u16, text(&error.cause), error.index)
}

/// The node that was read and all nodes below it, ordered by their paths. Their TTLs are counted from the year 1970,
/// because an answer from the tree has no time.
pub(crate) fn listing(found: &Found) -> String {
    let mut nodes = Vec::new();
    found.node.visit(&found.key, |path, node| nodes.push((text(path), image_text(&Image::of(node, 0)))));
    nodes.sort_unstable();
    nodes.iter().map(|(path, node)| format!("{path} {node}")).collect::<Vec<_>>().join(", ")
}
