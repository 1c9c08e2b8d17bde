//! Flags with the syntax of Go's package `flag`, and the order of words that etcdctl's library for command lines
//! allows.
//!
//! One dash or two mean the same, a name of one letter is a name like any other, and letters cannot be combined. The
//! global flags stand before the command. A command's flags may stand between its arguments, and a word that is not
//! one of its flags is an argument there, even if it begins with a dash.

use lockstep_host::golang::{NumberError, int, parse_bool, parse_duration, quote};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Switch,
    Text,
    Number,
    Duration,
    /// Comma-separated, may be given several times.
    List,
}

#[derive(Debug)]
pub(super) struct Flag {
    /// The first name is the one by which commands ask for the value.
    pub names: &'static [&'static str],
    pub kind: Kind,
    pub default: &'static str,
    pub help: &'static str,
}

pub(super) const fn flag(
    names: &'static [&'static str],
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { names, kind, default, help }
}

/// The flags of a command, with the values that were given.
#[derive(Debug)]
pub(super) struct Values {
    known: &'static [Flag],
    /// The names and texts, in their order on the command line. All texts are valid.
    given: Vec<(&'static str, Vec<u8>)>,
}

impl Values {
    pub(super) fn new(known: &'static [Flag]) -> Values {
        Values { known, given: Vec::new() }
    }

    pub(super) fn known(&self) -> &'static [Flag] {
        self.known
    }

    /// Reads flags up to the first word that is none, or up to `--`. Returns the words after them.
    pub(super) fn parse(&mut self, args: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, String> {
        let mut rest = args;
        while let Some((word, tail)) = rest.split_first().filter(|(word, _)| word.len() > 1 && word[0] == b'-') {
            rest = tail;
            if word == b"--" {
                break;
            }
            let body = word.strip_prefix(b"--").unwrap_or(&word[1..]);
            if matches!(body[0], b'-' | b'=') {
                return Err(format!("bad flag syntax: {}", String::from_utf8_lossy(word)));
            }
            let (name, value) = match body.iter().position(|&byte| byte == b'=') {
                Some(at) => (&body[..at], Some(body[at + 1..].to_vec())),
                None => (body, None),
            };
            let shown = String::from_utf8_lossy(name);
            let Some((name, kind)) = find(self.known, name) else {
                return Err(format!("flag provided but not defined: -{shown}"));
            };
            let value = match (value, kind) {
                (Some(value), _) => value,
                (None, Kind::Switch) => b"true".to_vec(),
                (None, _) => {
                    let (value, tail) = rest.split_first().ok_or(format!("flag needs an argument: -{name}"))?;
                    rest = tail;
                    value.clone()
                }
            };
            check(kind, &value).map_err(|why| match kind {
                Kind::Switch => format!("invalid boolean value {} for -{name}: {why}", quote(&value)),
                _ => format!("invalid value {} for flag -{name}: {why}", quote(&value)),
            })?;
            self.given.push((name, value));
        }
        for flag in self.known {
            let mut used = flag.names.iter().filter(|name| self.given.iter().any(|(given, _)| given == *name));
            if let (Some(first), Some(second)) = (used.next(), used.next()) {
                return Err(format!("Cannot use two forms of the same flag: {second} {first}"));
            }
        }
        Ok(rest.to_vec())
    }

    pub(super) fn is(&self, name: &str) -> bool {
        parse_bool(self.bytes(name)) == Ok(true)
    }

    /// The last value that was given, or the default.
    pub(super) fn bytes(&self, name: &str) -> &[u8] {
        self.all(name).last().unwrap_or_else(|| self.flag(name).default.as_bytes())
    }

    pub(super) fn text(&self, name: &str) -> String {
        String::from_utf8_lossy(self.bytes(name)).into_owned()
    }

    pub(super) fn number(&self, name: &str) -> i64 {
        int(&self.text(name), 0).unwrap_or_default()
    }

    /// The duration in nanoseconds, which may be negative.
    pub(super) fn duration(&self, name: &str) -> i64 {
        parse_duration(&self.text(name)).unwrap_or_default()
    }

    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let texts = self.all(name).map(|text| String::from_utf8_lossy(text).into_owned());
        texts.flat_map(|text| text.split(',').map(str::to_owned).collect::<Vec<_>>()).collect()
    }

    fn all(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let names = self.flag(name).names;
        self.given.iter().filter(move |(given, _)| names.contains(given)).map(|(_, text)| text.as_slice())
    }

    fn flag(&self, name: &str) -> &'static Flag {
        let flag = self.known.iter().find(|flag| flag.names[0] == name);
        flag.unwrap_or_else(|| panic!("--{name} is not in this command's table"))
    }
}

/// Moves the flags of a command before its arguments, as etcdctl does. The word after a flag moves with it, even if the
/// flag takes no value: `rm a --recursive b` deletes `b`.
pub(super) fn reorder(known: &[Flag], args: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let (mut first, mut rest) = (Vec::new(), Vec::new());
    let mut is_after_flag = false;
    for (at, arg) in args.iter().enumerate() {
        let is_flag = is_flag(known, arg);
        if is_after_flag && !is_flag {
            is_after_flag = false;
            first.push(arg.clone());
        } else if arg == b"--" {
            rest.insert(0, arg.clone());
            rest.extend_from_slice(&args[at + 1..]);
            break;
        } else if is_flag {
            is_after_flag = !arg.contains(&b'=');
            first.push(arg.clone());
        } else {
            rest.push(arg.clone());
        }
    }
    first.extend(rest);
    first
}

/// Whether a word is one of these flags, with or without a value.
pub(super) fn is_flag(known: &[Flag], word: &[u8]) -> bool {
    let body = word.strip_prefix(b"--").or_else(|| word.strip_prefix(b"-"));
    let name = body.and_then(|body| body.split(|&byte| byte == b'=').next());
    name.is_some_and(|name| find(known, name).is_some())
}

fn find(known: &[Flag], name: &[u8]) -> Option<(&'static str, Kind)> {
    known.iter().find_map(|flag| {
        let name = flag.names.iter().find(|known| known.as_bytes() == name)?;
        Some((*name, flag.kind))
    })
}

fn check(kind: Kind, value: &[u8]) -> Result<(), &'static str> {
    let text = String::from_utf8_lossy(value);
    let is_valid = match kind {
        Kind::Switch => parse_bool(value).is_ok(),
        Kind::Number => match int(&text, 0) {
            Err(NumberError::Range) => return Err("value out of range"),
            number => number.is_ok(),
        },
        Kind::Duration => parse_duration(&text).is_ok(),
        Kind::Text | Kind::List => true,
    };
    if is_valid { Ok(()) } else { Err("parse error") }
}
