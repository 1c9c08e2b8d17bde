//! Flags with the syntax of pflag, the library that etcdctl and etcd's proxies use for their command lines. Each flag
//! is a row of a table next to its command, with name, type, default and help.
//!
//! Values stay bytes, because a key may be any bytes that the shell passes. Error texts are pflag's.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use crate::golang::{format_duration, parse_bool, parse_duration, parse_int, quote};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Bool,
    Text,
    Int,
    /// A number that is not negative.
    Count,
    /// A number that is not negative, of 32 bits.
    Count32,
    Duration,
    /// Comma-separated, may be given several times.
    List,
}

/// One flag of a command.
#[derive(Debug)]
pub struct Flag {
    pub name: &'static str,
    pub short: Option<char>,
    pub kind: Kind,
    pub default: &'static str,
    pub help: &'static str,
}

/// A row of a command's flag table.
pub const fn flag(name: &'static str, kind: Kind, default: &'static str, help: &'static str) -> Flag {
    Flag { name, short: None, kind, default, help }
}

/// A row for a flag that also has a one-letter form.
pub const fn flag_short(
    name: &'static str,
    short: char,
    kind: Kind,
    default: &'static str,
    help: &'static str,
) -> Flag {
    Flag { name, short: Some(short), kind, default, help }
}

impl Flag {
    /// The name of the flag in errors about its value.
    fn title(&self) -> String {
        match self.short {
            Some(short) => format!("-{short}, --{}", self.name),
            None => format!("--{}", self.name),
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    Bool(bool),
    Text(Vec<u8>),
    Int(i64),
    Duration(i64),
    List(Vec<Vec<u8>>),
}

impl Value {
    fn parse(kind: Kind, text: &[u8]) -> Result<Value, String> {
        Ok(match kind {
            Kind::Bool => Value::Bool(parse_bool(text)?),
            Kind::Text => Value::Text(text.to_vec()),
            Kind::Int => Value::Int(parse_int(text, 0)?),
            Kind::Count => Value::Int(parse_count(text, i64::MAX)?),
            Kind::Count32 => Value::Int(parse_count(text, u32::MAX.into())?),
            Kind::Duration => Value::Duration(parse_duration(&String::from_utf8_lossy(text))?),
            Kind::List => Value::List(split_csv(text)?),
        })
    }

    /// The value as Go prints it.
    pub fn show(&self) -> String {
        match self {
            Value::Bool(value) => value.to_string(),
            Value::Text(value) => String::from_utf8_lossy(value).into_owned(),
            Value::Int(value) => value.to_string(),
            Value::Duration(value) => format_duration(*value),
            Value::List(items) => {
                let items: Vec<_> = items.iter().map(|item| String::from_utf8_lossy(item)).collect();
                format!("[{}]", items.join(","))
            }
        }
    }
}

/// The flags of one command with their current values, and its arguments.
#[derive(Debug)]
pub struct Flags {
    known: Vec<&'static Flag>,
    values: BTreeMap<&'static str, Value>,
    changed: BTreeMap<&'static str, bool>,
    pub args: Vec<Vec<u8>>,
    /// The number of arguments before `--`, if there was one.
    pub before_dash: Option<usize>,
    /// Each value that was set, in order.
    given: Vec<(&'static str, Vec<u8>)>,
    /// The switches without a value that directly precede arguments, by the argument's index.
    switches: BTreeMap<usize, &'static str>,
}

impl Flags {
    /// The flags of these tables, with their default values, and `-h, --help`.
    pub fn new(tables: &[&'static [Flag]]) -> Flags {
        let mut flags = Flags {
            known: Vec::new(),
            values: BTreeMap::new(),
            changed: BTreeMap::new(),
            args: Vec::new(),
            before_dash: None,
            given: Vec::new(),
            switches: BTreeMap::new(),
        };
        for flag in tables.iter().flat_map(|table| table.iter()).chain([&HELP]) {
            let value = Value::parse(flag.kind, flag.default.as_bytes()).expect("a flag's default parses");
            flags.values.insert(flag.name, value);
            flags.known.push(flag);
        }
        flags
    }

    /// Adds flags that cannot be given on the command line, but only as environment variables.
    pub fn know_variables(&mut self, flags: &'static [Flag]) {
        for flag in flags {
            self.values.insert(flag.name, Value::Text(flag.default.into()));
        }
    }

    /// Parses a command line: flags and arguments in any order; everything after `--` is an argument.
    pub fn parse(&mut self, args: &[Vec<u8>]) -> Result<(), String> {
        let mut rest = args;
        let mut switch = None;
        while let Some((arg, tail)) = rest.split_first() {
            rest = tail;
            if arg.as_slice() == b"--" {
                self.before_dash = Some(self.args.len());
                self.args.extend_from_slice(rest);
                return Ok(());
            }
            if arg.starts_with(b"--") {
                self.long(arg, &mut rest)?;
            } else if arg.len() > 1 && arg[0] == b'-' {
                self.short(&arg[1..], &mut rest)?;
            } else {
                self.switches.extend(switch.take().map(|name| (self.args.len(), name)));
                self.args.push(arg.clone());
                continue;
            }
            let last = self.given.last().map(|(name, _)| *name);
            switch = last.filter(|name| !arg.contains(&b'=') && matches!(self.value(name), Value::Bool(_)));
        }
        Ok(())
    }

    /// The switch whose value the argument at `index` may have been meant to be, as in `--debug false`.
    pub fn switch_before(&self, index: usize) -> Option<&'static str> {
        self.switches.get(&index).copied()
    }

    fn long(&mut self, arg: &[u8], rest: &mut &[Vec<u8>]) -> Result<(), String> {
        let body = &arg[2..];
        if body.starts_with(b"-") || body.starts_with(b"=") {
            return Err(format!("bad flag syntax: {}", String::from_utf8_lossy(arg)));
        }
        let equals = body.iter().position(|&b| b == b'=');
        let name = String::from_utf8_lossy(&body[..equals.unwrap_or(body.len())]).into_owned();
        let Some(flag) = self.known.iter().copied().find(|flag| flag.name == name) else {
            return Err(format!("unknown flag: --{name}"));
        };
        match equals {
            Some(at) => self.set(flag, &body[at + 1..]),
            None if flag.kind == Kind::Bool => self.set(flag, b"true"),
            None => match take(rest) {
                Some(value) => self.set(flag, &value),
                None => Err(format!("flag needs an argument: --{name}")),
            },
        }
    }

    fn short(&mut self, mut letters: &[u8], rest: &mut &[Vec<u8>]) -> Result<(), String> {
        while let Some((&letter, tail)) = letters.split_first() {
            let shown = String::from_utf8_lossy(letters);
            let Some(flag) = self.known.iter().copied().find(|flag| flag.short == Some(letter as char)) else {
                return Err(format!("unknown shorthand flag: {:?} in -{shown}", letter as char));
            };
            if let Some(value) = tail.strip_prefix(b"=") {
                return self.set(flag, value);
            }
            if flag.kind != Kind::Bool {
                return match if tail.is_empty() { take(rest) } else { Some(tail.to_vec()) } {
                    Some(value) => self.set(flag, &value),
                    None => Err(format!("flag needs an argument: {:?} in -{shown}", letter as char)),
                };
            }
            self.set(flag, b"true")?;
            letters = tail;
        }
        Ok(())
    }

    /// Removes the values of a flag that `picks` chooses, as if they had not been given, and returns them.
    pub fn take_back(&mut self, name: &str, mut picks: impl FnMut(&[u8]) -> bool) -> Vec<Vec<u8>> {
        let flag = self.known.iter().copied().find(|flag| flag.name == name).expect("a known flag");
        let given = self.given.extract_if(.., |(of, _)| *of == name).map(|(_, text)| text);
        let (taken, kept): (Vec<_>, Vec<_>) = given.partition(|text| picks(text));
        self.changed.remove(name);
        self.values
            .insert(flag.name, Value::parse(flag.kind, flag.default.as_bytes()).expect("a flag's default parses"));
        kept.iter().for_each(|text| self.set(flag, text).expect("it was set before"));
        taken
    }

    /// Sets a flag as on the command line. The error is pflag's.
    pub(crate) fn set(&mut self, flag: &'static Flag, text: &[u8]) -> Result<(), String> {
        let value = Value::parse(flag.kind, text)
            .map_err(|why| format!("invalid argument {} for \"{}\" flag: {why}", quote(text), flag.title()))?;
        // The first list on the command line replaces the default; later lists are appended.
        match (self.values.get_mut(flag.name), value) {
            (Some(Value::List(old)), Value::List(new)) if self.changed.contains_key(flag.name) => old.extend(new),
            (_, value) => {
                self.values.insert(flag.name, value);
            }
        }
        self.changed.insert(flag.name, true);
        self.given.push((flag.name, text.to_vec()));
        Ok(())
    }

    pub fn changed(&self, name: &str) -> bool {
        self.changed.contains_key(name)
    }

    pub fn bool(&self, name: &str) -> bool {
        matches!(self.value(name), Value::Bool(true))
    }

    pub fn bytes(&self, name: &str) -> &[u8] {
        match self.value(name) {
            Value::Text(text) => text,
            other => panic!("--{name} is not a text: {other:?}"),
        }
    }

    pub fn text(&self, name: &str) -> String {
        String::from_utf8_lossy(self.bytes(name)).into_owned()
    }

    pub fn int(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Int(value) => *value,
            other => panic!("--{name} is not a number: {other:?}"),
        }
    }

    /// The duration in nanoseconds, which may be negative.
    pub fn duration(&self, name: &str) -> i64 {
        match self.value(name) {
            Value::Duration(ns) => *ns,
            other => panic!("--{name} is not a duration: {other:?}"),
        }
    }

    pub fn list(&self, name: &str) -> Vec<String> {
        match self.value(name) {
            Value::List(items) => items.iter().map(|item| String::from_utf8_lossy(item).into_owned()).collect(),
            other => panic!("--{name} is not a list: {other:?}"),
        }
    }

    /// All values of a flag that may be given several times. Unlike in a list, a comma is part of the value.
    pub fn texts(&self, name: &str) -> Vec<Vec<u8>> {
        self.given.iter().filter(|(flag, _)| *flag == name).map(|(_, text)| text.clone()).collect()
    }

    pub fn value(&self, name: &str) -> &Value {
        self.values.get(name).unwrap_or_else(|| panic!("--{name} is not in this command's table"))
    }
}

static HELP: Flag = flag_short("help", 'h', Kind::Bool, "false", "show this help");

/// The words of a command line as bytes.
pub fn to_bytes(args: impl IntoIterator<Item = OsString>) -> Vec<Vec<u8>> {
    args.into_iter().map(OsStringExt::into_vec).collect()
}

/// Parses a number like Go's `strconv.ParseUint`, but only up to `i64::MAX`, which is enough for every flag.
fn parse_count(text: &[u8], most: i64) -> Result<i64, String> {
    match parse_int(text, 0) {
        Ok(count) if count > most => Err(format!("strconv.ParseUint: parsing {}: value out of range", quote(text))),
        Ok(count) if !text.starts_with(b"-") && !text.starts_with(b"+") => Ok(count),
        Ok(_) => Err(format!("strconv.ParseUint: parsing {}: invalid syntax", quote(text))),
        Err(why) => Err(why.replacen("ParseInt", "ParseUint", 1)),
    }
}

fn take(rest: &mut &[Vec<u8>]) -> Option<Vec<u8>> {
    let (value, tail) = rest.split_first()?;
    *rest = tail;
    Some(value.clone())
}

const MISSING_QUOTE: &str = "extraneous or missing \" in quoted-field";

/// Parses one CSV record: fields are separated by commas and may be quoted.
fn split_csv(text: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut fields = Vec::new();
    if text.is_empty() {
        return Ok(fields);
    }
    let text = text.split(|&b| b == b'\n').next().unwrap_or_default();
    let mut at = 0;
    loop {
        let mut field = Vec::new();
        if text.get(at) == Some(&b'"') {
            at += 1;
            loop {
                match (text.get(at), text.get(at + 1)) {
                    (Some(b'"'), Some(b'"')) => {
                        field.push(b'"');
                        at += 2;
                    }
                    (Some(b'"'), None | Some(b',')) => {
                        at += 1;
                        break;
                    }
                    (Some(b'"') | None, _) => {
                        return Err(format!("parse error on line 1, column {}: {MISSING_QUOTE}", at + 1));
                    }
                    (Some(&byte), _) => {
                        field.push(byte);
                        at += 1;
                    }
                }
            }
        } else {
            while let Some(&byte) = text.get(at).filter(|&&b| b != b',') {
                if byte == b'"' {
                    return Err(format!("parse error on line 1, column {}: bare \" in non-quoted-field", at + 1));
                }
                field.push(byte);
                at += 1;
            }
        }
        fields.push(field);
        if text.get(at).is_none() {
            return Ok(fields);
        }
        at += 1;
    }
}
