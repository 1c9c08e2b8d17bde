//! Splits a YAML text into tokens. Indentation becomes tokens, too, so the parser sees a grammar of nested brackets.
//!
//! Only the colon behind it shows that a node is a key. So the scanner remembers where the last node that could be one
//! began, and inserts [`Kind::Key`] there when it meets the colon.

use super::Error;
use super::cursor::{Cursor, END, MISSING_QUOTE, is_blank, is_space};

/// The maximum length of a key without `?`, as in YAML's specification.
const MAX_KEY_CHARS: usize = 1024;
pub(super) const MISSING_COLON: &str = "expected \"key: value\", with a space after the colon";

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Kind {
    /// A line that begins with `%`.
    Directive,
    /// `---`
    DocumentStart,
    /// `...`
    DocumentEnd,
    /// The start of a list or a map that is written with indentation.
    Indent {
        is_map: bool,
    },
    Outdent,
    /// `[` or `{`
    Open {
        is_map: bool,
    },
    /// `]` or `}`
    Close {
        is_map: bool,
    },
    Comma,
    Dash,
    Key,
    Colon,
    Alias(String),
    Anchor(String),
    Tag(String),
    Scalar {
        text: String,
        is_plain: bool,
    },
    /// The last token of a valid text.
    End,
    /// The last token of any other text. The error counts only if the parser gets this far.
    Invalid(String),
}

#[derive(Clone, Debug)]
pub(super) struct Token {
    pub kind: Kind,
    pub line: usize,
}

/// The start of a node that is a key if a colon follows.
#[derive(Clone, Copy)]
struct Candidate {
    token: usize,
    at: usize,
    line: usize,
    column: usize,
    /// Whether it is in the column of the keys around it, and so cannot be anything else.
    is_required: bool,
}

pub(super) struct Scanner {
    cursor: Cursor,
    pub tokens: Vec<Token>,
    /// The columns of the open lists and maps that are written with indentation.
    indents: Vec<usize>,
    candidate: Option<Candidate>,
    /// For each open bracket, the candidate outside of it.
    brackets: Vec<Option<Candidate>>,
    /// Whether a key, a `-` or a `?` may begin here.
    is_at_start: bool,
    /// The first and the last line of each scalar in quotes that has several.
    long_quotes: Vec<(usize, usize)>,
}

impl Scanner {
    /// Reads all tokens, up to the first error.
    pub(super) fn read(cursor: Cursor) -> Scanner {
        let mut scanner = Scanner {
            cursor,
            tokens: Vec::new(),
            indents: Vec::new(),
            candidate: None,
            brackets: Vec::new(),
            is_at_start: true,
            long_quotes: Vec::new(),
        };
        while scanner.tokens.last().is_none_or(|token| token.kind != Kind::End) {
            if let Err(Error { line, text }) = scanner.scan() {
                // Without its `Key`, an undecided node would cause another error first.
                let pending = scanner.brackets.iter().chain([&scanner.candidate]).flatten();
                let undecided =
                    pending.filter(|key| key.is_required || scanner.is_near(key)).map(|key| key.token).min();
                scanner.tokens.truncate(undecided.unwrap_or(usize::MAX));
                scanner.tokens.push(Token { kind: Kind::Invalid(text), line });
                break;
            }
        }
        scanner
    }

    /// If a closing quote is missing, the next opening quote takes its place, and the error shows in that line.
    pub(super) fn blame_quote(&self, error: Error) -> Error {
        match self.long_quotes.iter().find(|(_, last)| *last == error.line) {
            Some((first, _)) => Error::new(*first, MISSING_QUOTE),
            None => error,
        }
    }

    fn scan(&mut self) -> Result<(), Error> {
        self.skip_space()?;
        let (line, column) = (self.cursor.line, self.cursor.column);
        self.outdent(Some(column));
        let is_block = self.brackets.is_empty();
        let is_alone = is_space(self.cursor.peek(1));
        let kind = match self.cursor.peek(0) {
            END => self.boundary(Kind::End, 0)?,
            '%' if column == 0 => {
                if !matches!(self.cursor.rest_of_line().split(is_blank).next(), Some("%YAML" | "%TAG")) {
                    return Err(self.needs_quotes('%'));
                }
                self.boundary(Kind::Directive, 0)?
            }
            '-' if self.cursor.is_marker('-') => self.boundary(Kind::DocumentStart, 3)?,
            '.' if self.cursor.is_marker('.') => self.boundary(Kind::DocumentEnd, 3)?,
            c @ ('[' | '{') => {
                self.begin_node()?;
                self.brackets.push(self.candidate.take());
                self.sign(Kind::Open { is_map: c == '{' }, true)?
            }
            c @ (']' | '}') => {
                let kind = self.sign(Kind::Close { is_map: c == '}' }, false)?;
                self.candidate = self.brackets.pop().flatten();
                kind
            }
            ',' => self.sign(Kind::Comma, true)?,
            '-' if is_alone => {
                self.begin_entry(false, "a list cannot begin here: write each \"- \" at the start of a line")?;
                self.sign(Kind::Dash, true)?
            }
            '?' if is_alone || !is_block => {
                self.begin_entry(true, "a value that begins with \"? \" must be in quotes")?;
                self.sign(Kind::Key, is_block)?
            }
            ':' if is_alone || !is_block => self.colon()?,
            '|' | '>' if is_block => {
                self.forget_candidate()?;
                self.is_at_start = true;
                Kind::Scalar { text: self.cursor.block(self.least_indent())?, is_plain: false }
            }
            c @ ('|' | '>' | '%' | '@' | '`') => return Err(self.needs_quotes(c)),
            c => {
                self.begin_node()?;
                self.word(c)?
            }
        };
        self.tokens.push(Token { kind, line });
        Ok(())
    }

    /// Skips white space and comments.
    fn skip_space(&mut self) -> Result<(), Error> {
        loop {
            let is_indentation = self.cursor.column == 0 && self.brackets.is_empty();
            let blanks = self.cursor.take_while(is_blank);
            if self.cursor.peek(0) == '#' {
                self.cursor.rest_of_line();
            }
            match self.cursor.peek(0) {
                '\n' => self.is_at_start |= self.brackets.is_empty(),
                c if c != END && is_indentation && blanks.contains('\t') => {
                    return Err(self.cursor.error("tabs are not allowed in the indentation: indent with spaces"));
                }
                _ => return Ok(()),
            }
            self.cursor.next();
        }
    }

    /// Reads an alias, an anchor, a tag or a scalar, whose first character is `first`.
    fn word(&mut self, first: char) -> Result<Kind, Error> {
        let line = self.cursor.line;
        Ok(match first {
            '*' => Kind::Alias(self.name()?),
            '&' => Kind::Anchor(self.name()?),
            '!' => {
                let tag = self.cursor.take_while(|c| c.is_ascii_graphic() && !"\"#\\^`{|}".contains(c));
                if !is_space(self.cursor.peek(0)) {
                    return Err(self.needs_quotes('!'));
                }
                Kind::Tag(tag)
            }
            '\'' | '"' => {
                let text = self.cursor.quoted()?;
                if self.cursor.line > line {
                    self.long_quotes.push((line, self.cursor.line));
                }
                Kind::Scalar { text, is_plain: false }
            }
            _ => {
                let text = self.cursor.plain(self.least_indent(), !self.brackets.is_empty());
                Kind::Scalar { text, is_plain: true }
            }
        })
    }

    /// Reads the name of an anchor or an alias, with the sign before it.
    fn name(&mut self) -> Result<String, Error> {
        let sign = self.cursor.next();
        let name = self.cursor.take_while(|c| !is_space(c) && !"?:,[]{}%@`".contains(c));
        if name.is_empty() {
            return Err(self.needs_quotes(sign));
        }
        Ok(name)
    }

    fn needs_quotes(&self, first: char) -> Error {
        self.cursor.error(&format!("a value that begins with {first} must be in quotes"))
    }

    /// A token of `length` characters that ends all lists and maps.
    fn boundary(&mut self, kind: Kind, length: usize) -> Result<Kind, Error> {
        self.forget_candidate()?;
        self.outdent(None);
        self.is_at_start = false;
        for _ in 0..length {
            self.cursor.next();
        }
        Ok(kind)
    }

    /// A token of one character. `is_start` tells whether a key may follow it.
    fn sign(&mut self, kind: Kind, is_start: bool) -> Result<Kind, Error> {
        self.forget_candidate()?;
        self.is_at_start = is_start;
        self.cursor.next();
        Ok(kind)
    }

    fn colon(&mut self) -> Result<Kind, Error> {
        let Some(key) = self.candidate.filter(|key| self.is_near(key)) else {
            self.forget_candidate()?;
            self.begin_entry(true, super::MISPLACED_COLON)?;
            return self.sign(Kind::Colon, self.brackets.is_empty());
        };
        self.candidate = None;
        self.tokens.insert(key.token, Token { kind: Kind::Key, line: key.line });
        if self.indent(key.column) {
            self.tokens.insert(key.token, Token { kind: Kind::Indent { is_map: true }, line: key.line });
        }
        self.sign(Kind::Colon, false)
    }

    /// Whether a colon at the cursor would make this candidate a key.
    fn is_near(&self, key: &Candidate) -> bool {
        key.line == self.cursor.line && self.cursor.at <= key.at + MAX_KEY_CHARS
    }

    fn begin_node(&mut self) -> Result<(), Error> {
        if std::mem::take(&mut self.is_at_start) {
            self.forget_candidate()?;
            let Cursor { at, line, column, .. } = self.cursor;
            let is_required = self.brackets.is_empty() && self.indents.last() == Some(&column);
            self.candidate = Some(Candidate { token: self.tokens.len(), at, line, column, is_required });
        }
        Ok(())
    }

    fn forget_candidate(&mut self) -> Result<(), Error> {
        if let Some(key) = self.candidate.filter(|key| key.is_required) {
            return Err(Error::new(key.line, MISSING_COLON));
        }
        self.candidate = None;
        Ok(())
    }

    /// Outside of brackets, `-`, `?` and a colon without a key begin a list or a map, if they are indented further.
    fn begin_entry(&mut self, is_map: bool, misplaced: &str) -> Result<(), Error> {
        if self.brackets.is_empty() && !self.is_at_start {
            return Err(self.cursor.error(misplaced));
        }
        if self.indent(self.cursor.column) {
            self.tokens.push(Token { kind: Kind::Indent { is_map }, line: self.cursor.line });
        }
        Ok(())
    }

    /// The first column that is within the innermost list or map.
    fn least_indent(&self) -> usize {
        self.indents.last().map_or(0, |column| column + 1)
    }

    /// Returns whether an entry in this column begins a list or a map. Within brackets, indentation means nothing.
    fn indent(&mut self, column: usize) -> bool {
        let is_deeper = self.brackets.is_empty() && column >= self.least_indent();
        if is_deeper {
            self.indents.push(column);
        }
        is_deeper
    }

    /// Ends the lists and maps that are indented further than `column`. `None` ends all.
    fn outdent(&mut self, column: Option<usize>) {
        while self.brackets.is_empty() && self.indents.last().copied() > column {
            self.indents.pop();
            self.tokens.push(Token { kind: Kind::Outdent, line: self.cursor.line });
        }
    }
}
