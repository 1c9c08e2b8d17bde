//! Reads YAML into a tree in which each node has its line.
//!
//! The syntax is that of go-yaml, which etcd uses: YAML 1.1, without the rules of the specification on how far lines
//! within brackets and quotes must be indented. Parsers that follow the specification refuse such files. Beyond
//! go-yaml, this one takes tabs in empty lines and the additions of YAML 1.2 that people use.
//!
//! A small text cannot take much memory or overflow the stack. An alias shares the nodes of its anchor instead of
//! copying them, and nodes may be nested only [`MAX_DEPTH`] levels deep, also through aliases.

mod cursor;
mod tokens;

use std::collections::BTreeMap;
use std::rc::Rc;

use self::cursor::Cursor;
use self::tokens::{Kind, MISSING_COLON, Scanner, Token};

/// etcd's configuration has four levels.
const MAX_DEPTH: usize = 16;
const MISPLACED_COLON: &str = "mapping values are not allowed in this context: check the indentation, and put values \
                               that contain \": \" in quotes";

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
    /// The tokens that have not been read. Never empty.
    tokens: &'a [Token],
    /// `None` while the node of an anchor is being read.
    anchors: BTreeMap<&'a str, Option<Node>>,
    /// The number of open lists and maps.
    depth: usize,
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
    let scanner = Scanner::read(Cursor::new(text)?);
    let mut parser = Parser { tokens: &scanner.tokens, anchors: BTreeMap::new(), depth: 0 };
    parser.document().map_err(|error| blame_colon(text, scanner.blame_quote(error)))
}

/// Without a space after its colon, the first key of a map is a scalar that continues up to the next key.
fn blame_colon(text: &str, error: Error) -> Error {
    let lines: Vec<(usize, &str)> = (1..).zip(text.lines().map(str::trim)).take(error.line).collect();
    let written = lines.into_iter().rev().filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let is_entry = |line: &str| {
        line.contains(": ") || line.contains(":\t") || line.starts_with("- ") || line.ends_with([':', ',', ']', '}'])
    };
    match written.take(2).find(|(_, line)| error.text == MISPLACED_COLON && !is_entry(line)) {
        Some((line, _)) => Error::new(line, MISSING_COLON),
        None => error,
    }
}

impl<'a> Parser<'a> {
    fn document(&mut self) -> Result<Document, Error> {
        while self.skip(&Kind::Directive)? {}
        let is_marked = self.skip(&Kind::DocumentStart)?;
        let root = match self.peek()?.kind {
            Kind::End if !is_marked => None,
            Kind::Close { .. } | Kind::Comma => return Err(self.expected("a key")),
            _ => Some(self.node(false)?),
        };
        // As in etcd, the text behind the document is ignored, even if it is only indented less than the first key.
        self.peek()?;
        let rest = self.tokens.iter().find(|token| token.kind != Kind::DocumentEnd);
        Ok(Document { root, second: rest.filter(|token| token.kind != Kind::End).map(|token| token.line) })
    }

    /// Reads a node, which is null if no token here begins one. The dashes of a list that is the value of a key need
    /// not be indented: `is_in_map` allows that.
    fn node(&mut self, is_in_map: bool) -> Result<Node, Error> {
        let line = self.peek()?.line;
        let (mut anchor, mut tag) = (None, None);
        loop {
            match &self.peek()?.kind {
                Kind::Alias(name) if anchor.is_none() && tag.is_none() => return self.alias(name, line),
                Kind::Anchor(name) if anchor.is_none() => anchor = Some(name.as_str()),
                Kind::Tag(name) if tag.is_none() => tag = Some(name.as_str()),
                _ => break,
            }
            self.advance();
        }
        if let Some(name) = anchor {
            self.anchors.insert(name, None);
        }
        let node = match &self.peek()?.kind {
            Kind::Scalar { text, is_plain } => {
                self.advance();
                scalar(line, text, *is_plain, tag)?
            }
            Kind::Dash if is_in_map => self.nested(line, false, Self::dashes)?,
            &Kind::Indent { is_map } => self.nested(line, is_map, |parser| parser.indented(is_map))?,
            &Kind::Open { is_map } => self.nested(line, is_map, |parser| parser.bracketed(is_map))?,
            _ => scalar(line, "", true, tag)?,
        };
        if let Some(name) = anchor {
            // An anchor of the same name within the node comes later, and so stays.
            self.anchors.entry(name).or_default().get_or_insert_with(|| node.clone());
        }
        Ok(node)
    }

    fn alias(&mut self, name: &str, line: usize) -> Result<Node, Error> {
        self.advance();
        match self.anchors.get(name) {
            Some(Some(node)) => Ok(Node { line, ..node.clone() }),
            Some(None) => Err(Error::new(line, "an alias must not be inside its own anchor")),
            None => Err(Error { line, text: format!("there is no anchor &{name}: put a value with * in quotes") }),
        }
    }

    /// Makes a list or a map of the nodes that `read` returns.
    fn nested(
        &mut self,
        line: usize,
        is_map: bool,
        read: impl FnOnce(&mut Self) -> Result<Vec<Node>, Error>,
    ) -> Result<Node, Error> {
        let too_deep = || Error { line, text: format!("nested more than {MAX_DEPTH} levels deep") };
        if self.depth == MAX_DEPTH {
            return Err(too_deep());
        }
        self.depth += 1;
        let nodes = read(self)?;
        self.depth -= 1;
        let depth = 1 + nodes.iter().map(|node| node.depth).max().unwrap_or(0);
        let value = if is_map { Value::Map(nodes.into()) } else { Value::List(nodes.into()) };
        if depth > MAX_DEPTH { Err(too_deep()) } else { Ok(Node { line, value, depth }) }
    }

    /// Reads a list or a map from its [`Kind::Indent`] to its [`Kind::Outdent`].
    fn indented(&mut self, is_map: bool) -> Result<Vec<Node>, Error> {
        self.advance();
        let mut nodes = if is_map { Vec::new() } else { self.dashes()? };
        while is_map && self.skip(&Kind::Key)? {
            nodes.extend([self.node(true)?, self.value(true)?]);
        }
        if !self.skip(&Kind::Outdent)? {
            return Err(self.expected(if is_map { "a key" } else { "\"- \"" }));
        }
        Ok(nodes)
    }

    fn dashes(&mut self) -> Result<Vec<Node>, Error> {
        let mut nodes = Vec::new();
        while self.skip(&Kind::Dash)? {
            nodes.push(self.node(false)?);
        }
        Ok(nodes)
    }

    /// Reads a list or a map from its [`Kind::Open`] to its [`Kind::Close`].
    fn bracketed(&mut self, is_map: bool) -> Result<Vec<Node>, Error> {
        let (close, first_line) = (Kind::Close { is_map }, self.peek()?.line);
        let unclosed = |line| {
            let bracket = if is_map { '}' } else { ']' };
            Error {
                line,
                text: format!("expected ',' or '{bracket}': is the bracket of line {first_line} not closed?"),
            }
        };
        self.advance();
        let mut nodes = Vec::new();
        while !self.skip(&close)? {
            let (left, line) = (self.tokens.len(), self.peek()?.line);
            let has_key = self.skip(&Kind::Key)?;
            let pair = |parser: &mut Self| Ok(vec![parser.node(false)?, parser.value(false)?]);
            match (is_map, has_key) {
                (true, _) => nodes.extend(pair(self)?),
                (false, true) => nodes.push(self.nested(line, true, pair)?),
                (false, false) => nodes.push(self.node(false)?),
            }
            let next = self.peek()?;
            if self.tokens.len() == left && next.kind == Kind::Comma {
                return Err(Error::new(line, "expected a value before the comma"));
            }
            if !self.skip(&Kind::Comma)? && next.kind != close {
                return Err(unclosed(if next.kind == Kind::End { first_line } else { next.line }));
            }
        }
        Ok(nodes)
    }

    /// Reads the colon and the value behind a key. Both may be missing.
    fn value(&mut self, is_indented: bool) -> Result<Node, Error> {
        if self.skip(&Kind::Colon)? { self.node(is_indented) } else { scalar(self.peek()?.line, "", true, None) }
    }

    fn peek(&self) -> Result<&'a Token, Error> {
        match &self.tokens[0] {
            Token { kind: Kind::Invalid(text), line } => Err(Error::new(*line, text)),
            token => Ok(token),
        }
    }

    /// The last token stays, so that there is always a next one.
    fn advance(&mut self) {
        self.tokens = &self.tokens[usize::from(self.tokens.len() > 1)..];
    }

    /// Takes the next token if it is of this kind.
    fn skip(&mut self, kind: &Kind) -> Result<bool, Error> {
        let is_there = self.peek()?.kind == *kind;
        if is_there {
            self.advance();
        }
        Ok(is_there)
    }

    fn expected(&self, what: &str) -> Error {
        Error { line: self.tokens[0].line, text: format!("expected {what}: check the indentation and the quotes") }
    }
}

fn scalar(line: usize, text: &str, is_plain: bool, tag: Option<&str>) -> Result<Node, Error> {
    let (text, is_plain) = match tag {
        None => (text.into(), is_plain),
        Some("!!null" | "!!merge") => (text.into(), true),
        Some("!!binary") => {
            let bytes = lockstep_core::base64::decode(text.as_bytes());
            let bytes = bytes.ok_or_else(|| Error::new(line, "the value behind !!binary is not base64"))?;
            (String::from_utf8_lossy(&bytes).into(), false)
        }
        Some(_) => (text.into(), false),
    };
    Ok(Node { line, value: Value::Text { text, is_plain }, depth: 0 })
}
