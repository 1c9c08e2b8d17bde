//! Reads YAML into a tree in which each node has its line.
//!
//! The parser is a port of libyaml, as go-yaml is, which etcd uses. Parsers that follow the specification refuse some
//! files that these read.
//!
//! A small text cannot take much memory or overflow the stack. An alias shares the nodes of its anchor instead of
//! copying them, and nodes may be nested only [`MAX_DEPTH`] levels deep, also through aliases.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use libyaml_safer::{Event, EventData, ScalarStyle};

/// etcd's configuration has four levels.
const MAX_DEPTH: usize = 16;

#[derive(Clone, Debug)]
pub struct Node {
    pub line: usize,
    pub value: Value,
    /// The number of levels in this node: 0 for a text.
    depth: usize,
}

#[derive(Clone, Debug)]
pub enum Value {
    /// `is_plain` is false for a text in quotes, or with a tag such as `!!str`.
    Text {
        text: Rc<str>,
        is_plain: bool,
    },
    List(Rc<[Node]>),
    /// All keys, each followed by its value.
    Map(Rc<[Node]>),
}

/// The first document of a text.
#[derive(Debug)]
pub struct Document {
    /// `None` if the text has only comments.
    pub root: Option<Node>,
    /// The line at which a second document begins, or any other text behind the first one.
    pub second: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    pub line: usize,
    pub text: String,
}

struct Parser<'a> {
    events: libyaml_safer::Parser<&'a [u8]>,
    /// That of the last event.
    line: usize,
    /// The number of the last line, if that has text and lacks a line end.
    open_line: Option<usize>,
    /// `None` while the node of an anchor is being read.
    anchors: BTreeMap<String, Option<Node>>,
}

impl Value {
    /// Whether this is YAML's null, which is also the value of a key without one.
    pub fn is_null(&self) -> bool {
        const NULLS: &[&str] = &["", "~", "null", "Null", "NULL"];
        matches!(self, Value::Text { text, is_plain: true } if NULLS.contains(&&**text))
    }
}

impl Error {
    fn new(line: usize, text: &str) -> Error {
        Error { line, text: text.to_owned() }
    }
}

pub fn parse(text: &str) -> Result<Document, Error> {
    // Editors leave tabs in empty lines and before comments, which libyaml refuses.
    let is_idle = |line: &str| line.contains('\t') && line.trim().chars().next().is_none_or(|first| first == '#');
    let spaced = |line: &str| if is_idle(line) { line.replace('\t', " ") + "\n" } else { format!("{line}\n") };
    let is_open = text.rsplit('\n').next().is_some_and(|last| !last.trim().is_empty());
    let open_line = is_open.then(|| text.lines().count());
    let text = String::from_iter(text.lines().map(spaced));
    // libyaml refuses these without telling the line.
    if let Some(at) = text.lines().position(|line| line.contains(|c: char| c.is_control() && !"\t\r\u{85}".contains(c)))
    {
        return Err(Error::new(at + 1, "found unprintable character"));
    }
    let mut parser = Parser { events: libyaml_safer::Parser::new(), line: 1, open_line, anchors: BTreeMap::new() };
    parser.events.set_input(text.as_bytes());
    let _stream_start = parser.next()?;
    if parser.next()?.data == EventData::StreamEnd {
        return Ok(Document { root: None, second: None });
    }
    let root = parser.node(0)?;
    let _document_end = parser.next()?;
    // As in etcd, the text behind the document is ignored, even if it is only indented less than the first key.
    let second = match parser.next() {
        Ok(event) => (event.data != EventData::StreamEnd).then(|| line_of(&event)),
        Err(error) => Some(error.line),
    };
    Ok(Document { root, second })
}

impl Parser<'_> {
    fn next(&mut self) -> Result<Event, Error> {
        // The library panics at a tag before a comma, as in `[!a, b]`.
        let event = catch_unwind(AssertUnwindSafe(|| self.events.parse()));
        let event = event.map_err(|_| Error::new(self.line, "put a value that begins with ! in quotes"))?;
        event.map_err(|error| explain(&error)).inspect(|event| self.line = line_of(event))
    }

    /// Reads a node within `open` lists and maps. `None` at the end of the innermost one.
    fn node(&mut self, open: usize) -> Result<Option<Node>, Error> {
        let event = self.next()?;
        let (line, is_map) = (line_of(&event), matches!(event.data, EventData::MappingStart { .. }));
        let too_deep = || Error { line, text: format!("nested more than {MAX_DEPTH} levels deep") };
        let (anchor, node) = match event.data {
            EventData::Alias { anchor } => return self.alias(&anchor, line).map(Some),
            EventData::Scalar { anchor, tag, mut value, style, .. } => {
                // The library panics in a block text without a line end, so `parse` has added one.
                let is_block = matches!(style, ScalarStyle::Literal | ScalarStyle::Folded);
                if is_block && self.open_line == Some(event.end_mark.line as usize) && value.ends_with('\n') {
                    value.pop();
                }
                self.anchors.extend(anchor.clone().map(|name| (name, None)));
                (anchor, scalar(line, &value, style == ScalarStyle::Plain, tag.as_deref())?)
            }
            EventData::SequenceStart { .. } | EventData::MappingStart { .. } if open == MAX_DEPTH => {
                return Err(too_deep());
            }
            EventData::SequenceStart { anchor, .. } | EventData::MappingStart { anchor, .. } => {
                self.anchors.extend(anchor.clone().map(|name| (name, None)));
                let nodes: Rc<[Node]> =
                    std::iter::from_fn(|| self.node(open + 1).transpose()).collect::<Result<_, _>>()?;
                let depth = 1 + nodes.iter().map(|node| node.depth).max().unwrap_or(0);
                (anchor, Node { line, value: if is_map { Value::Map(nodes) } else { Value::List(nodes) }, depth })
            }
            _ => return Ok(None),
        };
        if let Some(name) = anchor {
            // An anchor of the same name within the node comes later, and so stays.
            self.anchors.entry(name).or_default().get_or_insert_with(|| node.clone());
        }
        if node.depth > MAX_DEPTH { Err(too_deep()) } else { Ok(Some(node)) }
    }

    fn alias(&self, name: &str, line: usize) -> Result<Node, Error> {
        match self.anchors.get(name) {
            Some(Some(node)) => Ok(Node { line, ..node.clone() }),
            Some(None) => Err(Error::new(line, "an alias must not be inside its own anchor")),
            None => Err(Error { line, text: format!("there is no anchor &{name}: put a value with * in quotes") }),
        }
    }
}

fn line_of(event: &Event) -> usize {
    event.start_mark.line as usize + 1
}

/// libyaml's text. A word is blamed where it begins, and a list or a map where it goes wrong.
fn explain(error: &libyaml_safer::Error) -> Error {
    let is_in_word = error.context().is_some_and(|context| context.starts_with("while scanning"));
    let mark = if is_in_word { error.context_mark() } else { error.problem_mark() };
    let advice = "indent with spaces, put a space after each key's colon, and check the quotes and brackets";
    Error { line: mark.map_or(1, |mark| mark.line as usize + 1), text: format!("{}: {advice}", error.problem()) }
}

fn scalar(line: usize, text: &str, is_plain: bool, tag: Option<&str>) -> Result<Node, Error> {
    let (text, is_plain) = match tag.map(|tag| tag.trim_start_matches("tag:yaml.org,2002:")) {
        None => (text.into(), is_plain),
        Some("null" | "merge") => (text.into(), true),
        Some("binary") => {
            let bytes = lockstep_core::base64::decode(text.as_bytes());
            let bytes = bytes.ok_or_else(|| Error::new(line, "the value behind !!binary is not base64"))?;
            (String::from_utf8_lossy(&bytes).into(), false)
        }
        Some(_) => (text.into(), false),
    };
    Ok(Node { line, value: Value::Text { text, is_plain }, depth: 0 })
}
