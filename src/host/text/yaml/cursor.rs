//! A position in a YAML text, and the three styles of scalars: plain, in quotes, and in a block.

use super::Error;

/// What [`Cursor::peek`] returns behind the text. A text with this character is refused before it is read.
pub(super) const END: char = '\0';
pub(super) const MISSING_QUOTE: &str = "this text in quotes has no end: is the closing quote missing?";

pub(super) struct Cursor {
    chars: Vec<char>,
    pub at: usize,
    /// Counted from 1.
    pub line: usize,
    /// Counted from 0.
    pub column: usize,
}

pub(super) fn is_blank(c: char) -> bool {
    c == ' ' || c == '\t'
}

/// Whether `c` ends a word.
pub(super) fn is_space(c: char) -> bool {
    is_blank(c) || c == '\n' || c == END
}

impl Cursor {
    /// All line ends of YAML 1.1 become `\n`.
    pub(super) fn new(text: &str) -> Result<Cursor, Error> {
        let text = text.strip_prefix('\u{feff}').unwrap_or(text).replace("\r\n", "\n");
        let text = text.replace(['\r', '\u{85}', '\u{2028}', '\u{2029}'], "\n");
        if let Some(at) = text.find(END) {
            return Err(Error::new(1 + text[..at].matches('\n').count(), "found unprintable character"));
        }
        Ok(Cursor { chars: text.chars().collect(), at: 0, line: 1, column: 0 })
    }

    pub(super) fn peek(&self, ahead: usize) -> char {
        self.chars.get(self.at + ahead).copied().unwrap_or(END)
    }

    pub(super) fn next(&mut self) -> char {
        let c = self.peek(0);
        match c {
            END => return c,
            '\n' => (self.line, self.column) = (self.line + 1, 0),
            _ => self.column += 1,
        }
        self.at += 1;
        c
    }

    pub(super) fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> String {
        let mut text = String::new();
        while self.peek(0) != END && wanted(self.peek(0)) {
            text.push(self.next());
        }
        text
    }

    /// Reads up to the end of the line, which is not taken.
    pub(super) fn rest_of_line(&mut self) -> String {
        self.take_while(|c| c != '\n')
    }

    /// Whether a line begins here with three times `c`, as in `---` and `...`.
    pub(super) fn is_marker(&self, c: char) -> bool {
        self.column == 0 && (0..3).all(|ahead| self.peek(ahead) == c) && is_space(self.peek(3))
    }

    fn is_any_marker(&self) -> bool {
        self.is_marker('-') || self.is_marker('.')
    }

    pub(super) fn error(&self, text: &str) -> Error {
        Error::new(self.line, text)
    }

    /// Reads a scalar without quotes. Outside of brackets, it continues on the lines that are indented by at least
    /// `indent`. The cursor stays behind its last character.
    pub(super) fn plain(&mut self, indent: usize, is_in_brackets: bool) -> String {
        let mut text = String::new();
        let mut gap = String::new();
        let mut end = (self.at, self.line, self.column);
        loop {
            let is_over = |cursor: &Cursor| match cursor.peek(0) {
                ':' => is_space(cursor.peek(1)),
                ',' | '[' | ']' | '{' | '}' => is_in_brackets,
                c => is_space(c),
            };
            if is_over(self) {
                break;
            }
            text.push_str(&gap);
            while !is_over(self) {
                text.push(self.next());
            }
            end = (self.at, self.line, self.column);
            let space = self.take_while(is_space);
            let indentation = space.rsplit_once('\n').map(|(_, last)| last.chars().take_while(|c| *c == ' ').count());
            let is_outdented = !is_in_brackets && indentation.is_some_and(|spaces| spaces < indent);
            if is_outdented || self.peek(0) == '#' || self.is_any_marker() {
                break;
            }
            gap = fold(space);
        }
        (self.at, self.line, self.column) = end;
        text
    }

    /// Reads a scalar in single or double quotes. Its further lines need no indentation.
    pub(super) fn quoted(&mut self) -> Result<String, Error> {
        let line = self.line;
        let quote = self.next();
        let mut text = String::new();
        loop {
            match self.peek(0) {
                c if c == END || self.is_any_marker() => return Err(Error::new(line, MISSING_QUOTE)),
                c if is_space(c) => text.push_str(&fold(self.take_while(is_space))),
                '\\' if quote == '"' => self.escape(&mut text)?,
                c if c != quote => text.push(self.next()),
                _ => {
                    self.next();
                    if quote == '"' || self.peek(0) != '\'' {
                        return Ok(text);
                    }
                    text.push(self.next());
                }
            }
        }
    }

    fn escape(&mut self, text: &mut String) -> Result<(), Error> {
        let invalid = self.error("invalid escape after a backslash: write \\\\, or use single quotes");
        self.next();
        let c = match self.next() {
            '\n' => {
                text.extend(self.take_while(is_space).matches('\n'));
                return Ok(());
            }
            c @ (' ' | '\t' | '"' | '\'' | '\\' | '/') => Some(c),
            '0' => Some('\0'),
            'a' => Some('\x07'),
            'b' => Some('\x08'),
            't' => Some('\t'),
            'n' => Some('\n'),
            'v' => Some('\x0b'),
            'f' => Some('\x0c'),
            'r' => Some('\r'),
            'e' => Some('\x1b'),
            'N' => Some('\u{85}'),
            '_' => Some('\u{a0}'),
            'L' => Some('\u{2028}'),
            'P' => Some('\u{2029}'),
            'x' => self.code_point(2),
            'u' => self.code_point(4),
            'U' => self.code_point(8),
            _ => None,
        };
        text.push(c.ok_or(invalid)?);
        Ok(())
    }

    fn code_point(&mut self, digits: usize) -> Option<char> {
        char::from_u32((0..digits).try_fold(0, |number, _| Some(number << 4 | self.next().to_digit(16)?))?)
    }

    /// Reads a scalar that begins with `|` or `>`. Its lines are indented by at least `least`.
    pub(super) fn block(&mut self, least: usize) -> Result<String, Error> {
        let line = self.line;
        let is_folded = self.next() == '>';
        let header = self.take_while(|c| matches!(c, '+' | '-' | '1'..='9'));
        let (digits, chomping): (String, String) = header.chars().partition(char::is_ascii_digit);
        self.take_while(is_blank);
        let rest = self.rest_of_line();
        if digits.len() > 1 || chomping.len() > 1 || !(rest.is_empty() || rest.starts_with('#')) {
            return Err(Error::new(line, "a value that begins with | or > must be in quotes"));
        }
        self.next();
        let given = digits.parse::<usize>().ok().map(|more| least.saturating_sub(1) + more);
        let (mut empty_lines, widest) = self.skip_empty_lines(given.unwrap_or(usize::MAX));
        let indent = given.unwrap_or(widest.max(least).max(1));
        let mut text = String::new();
        // Whether the last line has a line end, and whether that may become a space.
        let (mut is_ended, mut may_fold) = (false, false);
        while self.column == indent && self.peek(0) != END {
            let folds = is_folded && !is_blank(self.peek(0));
            match (is_ended, may_fold && folds) {
                (true, true) if empty_lines == 0 => text.push(' '),
                (true, false) => text.push('\n'),
                _ => {}
            }
            text.push_str(&"\n".repeat(empty_lines));
            text.push_str(&self.rest_of_line());
            (is_ended, may_fold) = (self.next() == '\n', folds);
            empty_lines = self.skip_empty_lines(indent).0;
        }
        let line_ends = match chomping.as_str() {
            "-" => 0,
            "+" => usize::from(is_ended) + empty_lines,
            _ => usize::from(is_ended),
        };
        Ok(text + &"\n".repeat(line_ends))
    }

    /// Skips lines with at most `indent` spaces and nothing else, and as many spaces of the next line. Returns the
    /// number of these lines, and the largest number of spaces.
    fn skip_empty_lines(&mut self, indent: usize) -> (usize, usize) {
        let (mut lines, mut widest) = (0, 0);
        loop {
            while self.column < indent && self.peek(0) == ' ' {
                self.next();
            }
            widest = widest.max(self.column);
            if self.peek(0) != '\n' {
                return (lines, widest);
            }
            self.next();
            lines += 1;
        }
    }
}

/// What the white space between two words of a scalar stands for. One line end is a space, and each further one stays.
fn fold(space: String) -> String {
    match space.matches('\n').count() {
        0 => space,
        1 => " ".to_owned(),
        ends => "\n".repeat(ends - 1),
    }
}
