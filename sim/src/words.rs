//! Reads and prints the words of a scenario line: numbers, times and lists of members.

/// Reads the words of a scenario line from left to right.
pub struct Words<'a> {
    rest: std::iter::Peekable<std::str::SplitAsciiWhitespace<'a>>,
}

impl<'a> Words<'a> {
    pub fn new(line: &'a str) -> Words<'a> {
        Words { rest: line.split_ascii_whitespace().peekable() }
    }

    pub fn word(&mut self, what: &str) -> Result<&'a str, String> {
        self.rest.next().ok_or_else(|| format!("{what} is missing"))
    }

    pub fn try_word(&mut self) -> Option<&'a str> {
        self.rest.next()
    }

    /// Returns whether the next word is `word`, and consumes the word in that case.
    pub fn take(&mut self, word: &str) -> bool {
        self.rest.next_if_eq(&word).is_some()
    }

    pub fn expect(&mut self, word: &str) -> Result<(), String> {
        match self.rest.next() {
            Some(found) if found == word => Ok(()),
            Some(found) => Err(format!("{word:?} expected, {found:?} found")),
            None => Err(format!("{word:?} is missing")),
        }
    }

    pub fn number(&mut self, what: &str) -> Result<u64, String> {
        let word = self.word(what)?;
        word.parse().map_err(|_| format!("{what}: {word:?} is not a number"))
    }

    /// Parses one member. A role has been replaced by its numbers before.
    pub fn member(&mut self, what: &str) -> Result<u64, String> {
        let word = self.word(what)?;
        if word.contains(',') {
            return Err(format!("{what}: {word:?} are several: name one, like 2, `follower` or `follower2`"));
        }
        Words::new(word).number(what)
    }

    /// Parses a list of members: `1,2,5`.
    pub fn members(&mut self, what: &str) -> Result<Vec<u64>, String> {
        let word = self.word(what)?;
        word.split(',').map(|m| m.parse().map_err(|_| format!("{what}: {word:?} is not like 1,2"))).collect()
    }

    /// Parses a link: `1->2`.
    pub fn link(&mut self) -> Result<(u64, u64), String> {
        let word = self.word("a link")?;
        let parts = word.split_once("->").and_then(|(from, to)| Some((from.parse().ok()?, to.parse().ok()?)));
        parts.ok_or_else(|| format!("{word:?} is not a link like 1->2"))
    }

    /// Parses a time: `2s`, `15ms`, `300us`, `1.5s`.
    pub fn time_us(&mut self, what: &str) -> Result<u64, String> {
        let word = self.word(what)?;
        parse_time_us(word).ok_or_else(|| format!("{what}: {word:?} is not a time like 1.5s, 20ms or 300us"))
    }

    /// Takes all remaining words, with one blank between them.
    pub fn rest(&mut self) -> String {
        self.rest.by_ref().collect::<Vec<_>>().join(" ")
    }

    pub fn end(&mut self) -> Result<(), String> {
        let Some(word) = self.rest.next() else { return Ok(()) };
        let hint = if word.starts_with('#') { "; a comment needs a blank after its #" } else { "" };
        Err(format!("{word:?} is too much{hint}"))
    }
}

pub fn parse_time_us(word: &str) -> Option<u64> {
    let (number, unit_us) = if let Some(number) = word.strip_suffix("ms") {
        (number, 1_000)
    } else if let Some(number) = word.strip_suffix("us") {
        (number, 1)
    } else {
        (word.strip_suffix('s')?, 1_000_000)
    };
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    if part.len() > 6 || (whole.is_empty() && part.is_empty()) || !part.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let scale = 10u64.pow(part.len() as u32);
    let part: u64 = if part.is_empty() { 0 } else { part.parse().ok()? };
    let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    whole.checked_mul(unit_us)?.checked_add(part * unit_us / scale)
}

/// Prints a time in the largest of the units s, ms and us in which it is a whole number: `2s`, `15ms`, `300us`.
pub fn print_time(us: u64) -> String {
    match us {
        0 => "0s".into(),
        us if us % 1_000_000 == 0 => format!("{}s", us / 1_000_000),
        us if us % 1_000 == 0 => format!("{}ms", us / 1_000),
        us => format!("{us}us"),
    }
}

pub fn print_members(members: &[u64]) -> String {
    members.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

/// The beginning of a word, short enough for an error message.
pub(crate) fn clip(word: &str) -> &str {
    word.char_indices().nth(60).map_or(word, |(end, _)| &word[..end])
}

/// A key or a value as operations and outcomes hold it.
pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
