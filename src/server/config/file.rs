//! `--config-file`: reads etcd's YAML file into flags.
//!
//! A key sets the flag of its name, except in the sections that [`SECTION_KEYS`] lists. The values become texts, as
//! on a command line, so that the same checks apply to both. This file decides only what a key means and how its
//! value is written.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;

use lockstep_host::golang;
use lockstep_host::os::errno_text;
use lockstep_host::text::lines::{distance, look_alike, read_all};
use lockstep_host::text::yaml::{self, Node, Value};

use super::flags::{FlagDef, FlagSet, Kind, Note, Place};
use super::{archive, defs, value};

/// The maximum size of a file, and of a list of values after its aliases are replaced.
const MAX_BYTES: usize = 256 * 1024;
/// The maximum number of keys that are read. `<<` can repeat the keys of a section many times.
const MAX_KEYS: usize = 10_000;

/// The keys within sections, and their flags.
#[rustfmt::skip]
const SECTION_KEYS: &[(&str, &str)] = &[
    ("client-transport-security.allowed-cn", "client-cert-allowed-cn"),
    ("client-transport-security.cert-file", "cert-file"),
    ("client-transport-security.key-file", "key-file"),
    ("client-transport-security.client-cert-file", "client-cert-file"),
    ("client-transport-security.client-key-file", "client-key-file"),
    ("client-transport-security.client-cert-auth", "client-cert-auth"),
    ("client-transport-security.trusted-ca-file", "trusted-ca-file"),
    ("client-transport-security.auto-tls", "auto-tls"),
    ("client-transport-security.allowed-hostname", "client-cert-allowed-hostname"),
    ("peer-transport-security.cert-file", "peer-cert-file"),
    ("peer-transport-security.key-file", "peer-key-file"),
    ("peer-transport-security.client-cert-file", "peer-client-cert-file"),
    ("peer-transport-security.client-key-file", "peer-client-key-file"),
    ("peer-transport-security.client-cert-auth", "peer-client-cert-auth"),
    ("peer-transport-security.trusted-ca-file", "peer-trusted-ca-file"),
    ("peer-transport-security.auto-tls", "peer-auto-tls"),
    ("peer-transport-security.allowed-cn", "peer-cert-allowed-cn"),
    ("peer-transport-security.allowed-hostname", "peer-cert-allowed-hostname"),
    ("peer-transport-security.skip-client-san-verification", "peer-skip-client-san-verification"),
    ("socket-options.reuse-port", "socket-reuse-port"),
    ("socket-options.reuse-address", "socket-reuse-address"),
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    ("discovery-config.client.secure.insecure-skip-tls-verify", "discovery-insecure-skip-tls-verify"),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
];

/// Reads a file. The errors name the file, the line and the key.
pub fn read(path: &str, notes: &mut Vec<Note>) -> Result<FlagSet, String> {
    let file = File::open(path).map_err(|error| format!("open {path}: {}", errno_text(&error)))?;
    let mut bytes = Vec::new();
    let read = file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| format!("read {path}: {}", errno_text(&error)))?;
    parse(path, &bytes, notes)
}

/// Adds the line and the key to an error about a file that the configuration file `path` names, such as a missing
/// certificate. Other errors stay as they are.
pub(crate) fn locate(path: &str, error: String) -> String {
    // The member opens these files only after the configuration is complete, and does not know where their names come
    // from. So the configuration file is read again.
    let flags = read(path, &mut Vec::new()).unwrap_or_default();
    match flags.place_of_file_in(&error) {
        Some(place) => format!("{path}:{}: {}: {error}", place.line, place.key),
        None => error,
    }
}

/// Reads the content of the file `path`.
pub fn parse(path: &str, bytes: &[u8], notes: &mut Vec<Note>) -> Result<FlagSet, String> {
    if bytes.len() > MAX_BYTES {
        return Err(format!("{path} is larger than {} KiB: is this a configuration file?", MAX_BYTES / 1024));
    }
    let text = read_all(bytes).map_err(|error| format!("{path}: {error}"))?;
    let document = yaml::parse(&text).map_err(|error| explain(path, &text, &error))?;
    let mut reader = Reader { path, flags: FlagSet::default(), notes, keys: 0 };
    if let Some(root) = document.root.filter(|root| !root.value.is_null()) {
        reader.section("", &root)?;
    }
    // As in etcd, this key has no effect alone, although its flag has.
    if let Some(place) = reader.flags.place("discovery-srv-name").cloned()
        && reader.flags.text("discovery-srv").is_empty()
        && !reader.flags.text("discovery-srv-name").is_empty()
    {
        reader.flags.unset("discovery-srv-name");
        reader.ignore(place.line, &place.key, "needs discovery-srv".to_owned());
    }
    if let Some(line) = document.second {
        let begin = text.lines().nth(line - 1).and_then(|line| line.split([' ', ':']).find(|word| !word.is_empty()));
        let (key, reason) = match begin.unwrap_or("---") {
            "---" => ("---", "only the first YAML document counts"),
            key => (key, "the YAML document ends before this line, and the rest is ignored too: check the indentation"),
        };
        reader.ignore(line, key, reason.to_owned());
    }
    Ok(reader.flags)
}

struct Reader<'a> {
    path: &'a str,
    flags: FlagSet,
    notes: &'a mut Vec<Note>,
    keys: usize,
}

/// A key of a section.
struct Entry<'a> {
    name: &'a str,
    line: usize,
    value: &'a Node,
    /// Whether `<<` has inserted it.
    is_merged: bool,
}

impl Reader<'_> {
    /// Reads the keys of a section. `section` is empty for the whole file, and else ends with a dot.
    fn section(&mut self, section: &str, node: &Node) -> Result<(), String> {
        let mut entries = Vec::new();
        self.collect(node, false, &mut entries)?;
        // As in etcd, only the last value of a key is looked at.
        let last: BTreeMap<&str, usize> = entries.iter().enumerate().map(|(at, entry)| (entry.name, at)).collect();
        for (at, Entry { name, line, value, is_merged }) in entries.iter().enumerate() {
            let place = Place { line: *line, key: format!("{section}{name}") };
            let winner = &entries[last[name]];
            if last[name] == at {
                self.entry(place, value)?;
            } else if !is_merged && !winner.is_merged {
                let is_recipient = place.key.eq_ignore_ascii_case(archive::RECIPIENT);
                match is_recipient.then(|| argument(Kind::List, &value.value)) {
                    Some(Ok(Some(keys))) => self.flags.note_dropped(archive::RECIPIENT, keys),
                    _ => self.ignore(*line, &place.key, format!("set again in line {}", winner.line)),
                }
            }
        }
        Ok(())
    }

    /// Lists the keys of a section. The value of the key `<<` is a section whose keys are inserted there, or a list of
    /// sections, of which the first counts most.
    fn collect<'n>(&mut self, node: &'n Node, is_merged: bool, entries: &mut Vec<Entry<'n>>) -> Result<(), String> {
        self.count(node.line)?;
        let nodes = match &node.value {
            Value::Map(nodes) => nodes,
            Value::List(nodes) if is_merged => {
                return nodes.iter().rev().try_for_each(|node| self.collect(node, true, entries));
            }
            _ => return Err(self.error(node.line, "expected lines of the form \"key: value\"")),
        };
        for [key, value] in nodes.as_chunks().0 {
            self.count(key.line)?;
            match &key.value {
                Value::Text { text, is_plain: true } if &**text == "<<" => self.collect(value, true, entries)?,
                Value::Text { text, .. } => entries.push(Entry { name: text, line: key.line, value, is_merged }),
                _ => return Err(self.error(key.line, "a list or a section cannot be a key")),
            }
        }
        Ok(())
    }

    fn entry(&mut self, place: Place, node: &Node) -> Result<(), String> {
        // As in etcd, keys may be written in upper case.
        let path = place.key.to_ascii_lowercase();
        let section = format!("{path}.");
        let inside: Vec<&str> =
            SECTION_KEYS.iter().filter(|(key, _)| key.starts_with(&section)).map(|(_, flag)| *flag).collect();
        if !inside.is_empty() {
            // As in etcd, a section that is repeated replaces the earlier one.
            inside.into_iter().for_each(|flag| self.flags.unset(flag));
            return if node.value.is_null() { Ok(()) } else { self.section(&section, node) };
        }
        let Some(def) = flag(&path) else {
            // A removed flag without a value is common, because etcd's example has some.
            if !node.value.is_null() || defs::find(&path).is_none() {
                self.ignore(place.line, &place.key, unknown(&path));
            }
            return Ok(());
        };
        match checked(def.kind, &node.value) {
            Ok(Some(argument)) => {
                self.flags.set_in_file(def.name, argument, place);
                if let (Kind::List, Value::List(nodes)) = (def.kind, &node.value) {
                    self.flags.set_entries(def.name, texts(nodes)?.into_iter().map(str::to_owned).collect());
                }
            }
            Ok(None) => {
                self.flags.unset(def.name);
                self.flags.note_dropped(def.name, String::new());
            }
            Err(why) if defs::is_unchecked_key(def.name) => self.ignore(place.line, &place.key, why),
            Err(why) => return Err(self.error(place.line, &format!("{}: {why}", place.key))),
        }
        Ok(())
    }

    fn count(&mut self, line: usize) -> Result<(), String> {
        self.keys += 1;
        if self.keys > MAX_KEYS { Err(self.error(line, "too many keys, with those that << inserts")) } else { Ok(()) }
    }

    fn ignore(&mut self, line: usize, key: &str, reason: String) {
        self.notes.push(Note::IgnoredKey { place: format!("{}:{line}", self.path), key: key.to_owned(), reason });
    }

    fn error(&self, line: usize, text: &str) -> String {
        format!("{}:{line}: {text}", self.path)
    }
}

/// The flag that a key sets. Like etcd, this ignores flags that etcd has removed, and flags of a section that are
/// outside of it.
fn flag(path: &str) -> Option<FlagDef> {
    if let Some((_, name)) = SECTION_KEYS.iter().find(|(key, _)| *key == path) {
        return defs::find(name);
    }
    let is_elsewhere = |name| ["config-file", "version"].contains(&name) || section_key(name).is_some();
    defs::find(path).filter(|def| def.kind != Kind::Ignored && !defs::is_forgotten(def) && !is_elsewhere(def.name))
}

/// The key of a flag that belongs into a section.
fn section_key(flag: &str) -> Option<&'static str> {
    SECTION_KEYS.iter().find(|(_, name)| *name == flag).map(|(key, _)| *key)
}

/// Explains why a key is ignored, and names the key that was probably meant: for `cert-file` outside of its section,
/// `--name`, `data_dir`, `ETCD_NAME`, and typing errors.
fn unknown(path: &str) -> String {
    let (section, name) = path.split_at(path.rfind('.').map_or(0, |dot| dot + 1));
    let name = name.trim_start_matches('-').replace('_', "-");
    let name = name.strip_prefix("etcd-").unwrap_or(&name);
    let beside = format!("{section}{name}");
    match section_key(name) {
        _ if defs::find(path).is_some_and(|def| defs::is_forgotten(&def)) => "removed from etcd".to_owned(),
        _ if flag(&beside).is_some() => format!("unknown; write {beside}"),
        Some(key) => format!("unknown; write {key}"),
        None if flag(name).is_some() => format!("unknown; write {name} outside of this section"),
        None => match similar(section, name) {
            Some(key) => format!("unknown; write {section}{key}"),
            None => "unknown".to_owned(),
        },
    }
}

/// Finds the key of a section, or the name of a section in it, that differs from `name` by a typing error. A short name
/// may have one wrong letter, a longer one two.
fn similar(section: &str, name: &str) -> Option<&'static str> {
    let errors_max = if name.len() < 8 { 1 } else { 2 };
    let in_sections = SECTION_KEYS.iter().filter_map(|(key, _)| key.strip_prefix(section)?.split('.').next());
    let outside = defs::SECTIONS.iter().flat_map(|group| group.flags).map(|def| def.name);
    let outside = outside.filter(|name| section.is_empty() && flag(name).is_some());
    // The distance takes long for long names, and there are at most as many errors as letters in excess.
    let alike = in_sections.chain(outside).filter(|key| key.len().abs_diff(name.len()) <= errors_max);
    let errors = alike.map(|key| (distance(key, name), key)).filter(|(errors, _)| *errors <= errors_max);
    errors.min().map(|(_, key)| key)
}

/// Like [`argument`], and checks that the value is valid.
fn checked(kind: Kind, value: &Value) -> Result<Option<String>, String> {
    let Some(argument) = argument(kind, value)? else { return Ok(None) };
    value::check(kind, &argument).map_err(|why| format!("invalid value {argument:?}: {why}{}", expected(kind)))?;
    Ok(Some(argument))
}

/// The value as it is written on a command line. `None` if the flag keeps its default.
fn argument(kind: Kind, value: &Value) -> Result<Option<String>, String> {
    let is_list = matches!(kind, Kind::List | Kind::Urls | Kind::Origins | Kind::SomeOf(_));
    match value {
        _ if value.is_null() => Ok(None),
        // As in etcd, an empty text means the default, except for flags of the kind `Text`.
        Value::Text { text, .. } if text.is_empty() && (is_list || matches!(kind, Kind::OneOf(_) | Kind::Gates)) => {
            Ok(None)
        }
        Value::Text { text, .. } => Ok(Some(match kind {
            Kind::Bool => boolean(text),
            Kind::Uint | Kind::Uint32 | Kind::Int => number(text),
            Kind::Duration => match number(text) {
                number if number.parse::<i64>().is_ok() => format!("{number}ns"),
                _ => text.to_string(),
            },
            _ => text.to_string(),
        })),
        Value::List(nodes) if is_list => Ok(Some(texts(nodes)?.join(",")).filter(|list| !list.is_empty())),
        Value::List(_) => Err("expected one value instead of a list".to_owned()),
        Value::Map(_) => Err("expected a value instead of further keys".to_owned()),
    }
}

fn texts(nodes: &[Node]) -> Result<Vec<&str>, String> {
    let mut entries = Vec::new();
    let mut length = 0;
    for node in nodes {
        let Value::Text { text, .. } = &node.value else { return Err("expected a list of texts".to_owned()) };
        length += text.len() + 1;
        if length > MAX_BYTES {
            return Err("the list is too long".to_owned());
        }
        entries.push(&**text);
    }
    Ok(entries)
}

/// Translates the booleans of YAML 1.1, which etcd reads, into those of a command line.
fn boolean(text: &str) -> String {
    match text.to_ascii_lowercase().as_str() {
        "y" | "yes" | "on" => "true".to_owned(),
        "n" | "no" | "off" => "false".to_owned(),
        _ => text.to_owned(),
    }
}

/// Writes a whole number in decimal digits. Like etcd, it accepts `1e9` and `100.0`. Other texts stay unchanged.
fn number(text: &str) -> String {
    const MAX: f64 = u64::MAX as f64;
    let digits = text.replace('_', "");
    match (golang::int(&digits, 0), digits.parse::<f64>()) {
        (Ok(number), _) => number.to_string(),
        _ if golang::uint(&digits, 0).is_ok() => digits,
        (_, Ok(number)) if number.fract() == 0.0 && number.abs() < MAX => format!("{number:.0}"),
        _ => text.to_owned(),
    }
}

/// What a value should look like, where the error of the flag does not say it.
fn expected(kind: Kind) -> &'static str {
    match kind {
        Kind::Bool => " (expected true or false)",
        Kind::Uint | Kind::Uint32 | Kind::Int => " (expected a whole number)",
        Kind::Duration => " (expected a duration such as 5s, or nanoseconds)",
        _ => "",
    }
}

/// Names the line and the cause of a syntax error.
fn explain(path: &str, text: &str, error: &yaml::Error) -> String {
    // The parser reports the end of the text as a line of its own.
    let line = error.line.min(text.lines().count()).max(1);
    // With a special space after its colon, the first key is a text, and the parser stops at the next key.
    let first = text.lines().position(|line| line.contains(':') && !line.trim_start().starts_with('#'));
    let is_text = |at: &usize| *at < line && text.lines().nth(*at).is_some_and(|first| !first.contains(": "));
    let special_in = |at: usize| Some((at + 1, format!(" ({})", look_alike(text.lines().nth(at)?.as_bytes())?)));
    let special = first.filter(is_text).and_then(special_in).or_else(|| special_in(line - 1));
    let (line, special) = special.unwrap_or((line, String::new()));
    format!("{path}:{line}: {}{special}", error.text)
}
