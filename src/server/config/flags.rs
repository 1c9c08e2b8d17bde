//! The flags that were set, and where. Reads the command line and the environment by Go's and etcd's rules: `-name x`,
//! `--name=x`, `--flag`, `--flag=false`.
//!
//! This file handles only the syntax of flags. The table of all flags is in `defs.rs`, and the checks that involve
//! several flags are in `validate.rs`. Nothing here prints or exits: errors and notes are returned to the caller.

use std::collections::BTreeMap;
use std::time::Duration;

use lockstep_host::golang::parse_duration;

use super::{defs, value};

const HIDDEN: &str = "***";
/// Bitnami's scripts have a variable of this flag's name, and enable authentication themselves.
const ROOT_PASSWORD: &str = "root-password-file";

/// Everything about one flag: its type, its default, whether it works, and its help.
#[derive(Clone, Copy, Debug)]
pub struct FlagDef {
    pub name: &'static str,
    pub kind: Kind,
    /// etcd 3.7's default, as written on a command line.
    pub default: &'static str,
    pub status: Status,
    pub help: &'static str,
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Bool,
    Uint,
    Uint32,
    Int,
    /// A duration in Go's format, such as `1h30m`.
    Duration,
    /// A comma-separated list of arbitrary texts.
    List,
    /// A comma-separated list of URLs.
    Urls,
    /// A comma-separated list of URLs, or `*`.
    Origins,
    OneOf(&'static [&'static str]),
    /// One or more of these values, comma-separated.
    SomeOf(&'static [&'static str]),
    /// A list like `Name=true,Other=false`. If the flag is repeated, the lists are joined.
    Gates,
    /// Flags of etcd 0.x and 2.x: accepted with any value, with a warning.
    Ignored,
}

/// What happens when a flag is set to something other than its default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    Works,
    /// Accepted without effect. The flag tunes something that this server does differently, or a feature that
    /// cannot be enabled.
    SafeNoOp,
    /// A flag of etcd 3.4 that later releases of etcd have removed. The text says what to use instead.
    Removed(&'static str),
}

/// Why the process exits before it has a configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// `--help`: usage on stderr, the flags on stdout, exit 0.
    Help,
    /// `--version`: the version on stdout, exit 0.
    Version,
    /// A malformed command line: this text and the usage on stderr, exit 2.
    Usage(String),
    /// A flag and its environment variable are both set: a fatal log line, exit 1.
    Shadowed(String),
    /// All other errors: a log line, exit 1.
    Refused(String),
}

/// A message to log once logging is set up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    UnrecognizedEnv(String),
    UsedEnv {
        name: String,
        value: String,
    },
    SpecialEnv {
        key: String,
        value: String,
    },
    Ignored(String),
    /// etcd's own warning about a flag that a later release of etcd will remove.
    Deprecated(&'static str),
    /// The flag was set by its name `old`, which etcd 3.7 has removed but which works here. Its present name is
    /// `new`.
    Renamed {
        old: String,
        new: String,
    },
    NoEffect(String),
    /// The flags come from this configuration file. etcd's other flags and their variables were ignored.
    ConfigFile(String),
    /// A key of the configuration file that sets nothing. `place` is the file and the line, or `command line` for a
    /// flag.
    IgnoredKey {
        place: String,
        key: String,
        reason: String,
    },
    /// A variable cannot be used. etcd 3.7 ignores it, so it does not stop the start.
    IgnoredEnv {
        name: String,
        reason: String,
    },
    /// This configuration file sets nothing.
    EmptyFile(String),
    /// The member's name is `default`. Members that all have this name are easily confused.
    DefaultName(String),
    DataDirDefault(String),
    DetectedHost(String),
    /// What is wrong with `--auth-token`. The error that follows has etcd's text, which does not say it.
    AuthToken(String),
    /// This `--bcrypt-cost` is out of range, and the default replaces it.
    BcryptCost(u64),
    /// The flag's value was too low, and was increased to this minimum.
    Raised {
        flag: &'static str,
        to: Duration,
    },
    /// `--max-request-bytes` is above the size that etcd recommends.
    LargeRequests(u64),
    /// `--max-request-bytes` is above the maximum size of a log entry. Requests above that maximum are refused.
    RequestsBeyondLog(u64),
}

/// The flags that were set, by name, each with its value and source.
#[derive(Clone, Debug, Default)]
pub struct FlagSet {
    values: BTreeMap<&'static str, (String, Source)>,
    /// The entries of the lists in a configuration file. Unlike those on a command line, they may contain commas.
    entries: BTreeMap<&'static str, Vec<String>>,
    /// Values that a later one has replaced. A key of the configuration file that has no value is here, too.
    dropped: Vec<(&'static str, String)>,
    /// Whether the program was called by etcd's name.
    pub(super) is_etcd: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    CommandLine,
    Environment,
    File(Place),
}

/// Where the configuration file sets a flag.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub line: usize,
    /// The key with its sections, such as `client-transport-security.cert-file`.
    pub key: String,
}

impl FlagSet {
    /// Reads a command line (without the program's name) the way Go's `flag` package does.
    pub fn parse(args: &[String]) -> Result<FlagSet, Stop> {
        let mut set = FlagSet::default();
        let mut args = args.iter();
        let mut positional = None;
        while let Some(arg) = args.next() {
            let Some(body) = arg.strip_prefix('-').filter(|b| !b.is_empty()) else {
                positional = Some(arg);
                break;
            };
            let body = body.strip_prefix('-').unwrap_or(body);
            if body.is_empty() {
                positional = args.next();
                break;
            }
            if body.starts_with(['-', '=']) {
                return Err(Stop::Usage(format!("bad flag syntax: {arg}")));
            }
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (body, None),
            };
            let Some(def) = defs::find(name) else {
                return Err(match name {
                    "help" | "h" => Stop::Help,
                    _ => Stop::Usage(format!("flag provided but not defined: -{name}")),
                });
            };
            let value = match (def.kind, value) {
                (_, Some(value)) => value,
                (Kind::Bool | Kind::Ignored, None) => "true",
                (_, None) => args.next().ok_or_else(|| Stop::Usage(format!("flag needs an argument: -{name}")))?,
            };
            value::check(def.kind, value).map_err(|e| {
                Stop::Usage(match def.kind {
                    Kind::Bool => format!("invalid boolean value {value:?} for -{name}: {e}"),
                    _ => format!("invalid value {value:?} for flag -{name}: {e}"),
                })
            })?;
            let value = match set.values.get(def.name).filter(|_| def.kind == Kind::Gates) {
                Some((before, _)) => format!("{before},{value}"),
                None => value.to_string(),
            };
            set.set(def.name, value, Source::CommandLine);
        }
        match positional {
            Some(arg) => Err(Stop::Refused(format!("{arg:?} is not a valid flag"))),
            None => Ok(set),
        }
    }

    /// Adds the values of `ETCD_*` variables. If a flag is on the command line and its variable is set too, that is
    /// an error, even if the variable is empty. Every other empty variable counts as unset. `notes` is filled even
    /// if this returns an error.
    pub(crate) fn read_env(&mut self, env: &[(String, String)], notes: &mut Vec<Note>) -> Result<(), Stop> {
        let mut used = BTreeMap::new();
        let mut refused = None;
        for def in defs::by_name() {
            let name = env_name(def.name);
            let Some((_, value)) = env.iter().find(|(key, value)| *key == name && !value.is_empty()) else { continue };
            if def.name == "version" {
                notes.push(Note::SpecialEnv { key: name.clone(), value: value.clone() });
                used.insert(name, ());
                continue;
            }
            if let (ROOT_PASSWORD, Err(reason)) = (def.name, self.check_variable(def.name)) {
                notes.push(Note::IgnoredEnv { name: name.clone(), reason });
                used.insert(name, ());
                continue;
            }
            if self.is_set(def.name) || defs::is_forgotten(&def) {
                continue;
            }
            // Scripts for backups use these names, too. Flags are read by name, so the directory is known here.
            if ["backup-interval", "backup-retention"].contains(&def.name) && !self.is_set("backup-dir") {
                notes.push(Note::IgnoredEnv { name: name.clone(), reason: "needs ETCD_BACKUP_DIR".to_owned() });
                used.insert(name, ());
                continue;
            }
            // As in etcd, every variable is read, and the last error is the one reported.
            match value::check(def.kind, value) {
                Ok(()) => {
                    self.values.insert(def.name, (value.clone(), Source::Environment));
                    notes.push(used_env(def.name, value));
                }
                Err(e) if defs::is_removed(def.name) || self.is_etcd && defs::may_be_of_a_script(&def) => {
                    notes
                        .push(Note::IgnoredEnv { name: name.clone(), reason: format!("invalid value {value:?}: {e}") });
                }
                Err(e) => refused = Some(format!("invalid value {value:?} for {name}: {e}")),
            }
            used.insert(name, ());
        }
        for (key, value) in env {
            let shadowed = self.values.iter().any(|(n, (_, s))| *s == Source::CommandLine && env_name(n) == *key);
            if shadowed && *key != env_name(ROOT_PASSWORD) {
                return Err(Stop::Shadowed(key.clone()));
            }
            if key.starts_with("ETCD_") && !used.contains_key(key) {
                // The variable of a script may be a password, whatever its name is.
                let flag = defs::find(&key["ETCD_".len()..].to_ascii_lowercase().replace('_', "-"));
                let is_harmless = value.is_empty() || flag.is_some_and(|def| !defs::is_secret(def.name));
                notes.push(Note::UnrecognizedEnv(format!("{key}={}", if is_harmless { value } else { HIDDEN })));
            }
        }
        match refused {
            Some(error) => Err(Stop::Refused(error)),
            None => Ok(()),
        }
    }

    /// Fails if a flag's variable does not count beside this command line.
    pub(super) fn check_variable(&self, name: &str) -> Result<(), String> {
        match name {
            _ if self.is_set(name) => Err(format!("--{name} is set, too")),
            ROOT_PASSWORD if self.is_etcd => {
                Err(format!("under the name etcd it is left to scripts, and enables no authentication: use --{name}"))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn source(&self, name: &str) -> Option<&Source> {
        self.values.get(name).map(|(_, source)| source)
    }

    /// Sets a flag to a value of the configuration file, which has passed its check.
    pub(crate) fn set_in_file(&mut self, name: &'static str, value: String, place: Place) {
        self.entries.remove(name);
        self.set(name, value, Source::File(place));
    }

    pub(super) fn set(&mut self, name: &'static str, value: String, source: Source) {
        if let Some((former, _)) = self.values.insert(name, (value, source)) {
            self.note_dropped(name, former);
        }
    }

    pub(super) fn note_dropped(&mut self, name: &'static str, value: String) {
        self.dropped.push((name, value));
    }

    /// The values of a flag that do not count by etcd's rules.
    pub(super) fn dropped(&self, name: &str) -> impl Iterator<Item = &str> {
        self.dropped.iter().filter(move |(flag, _)| *flag == name).map(|(_, value)| value.as_str())
    }

    /// Tells where the entries begin and end in the list that the configuration file has just set.
    pub(super) fn set_entries(&mut self, name: &'static str, entries: Vec<String>) {
        self.entries.insert(name, entries);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Unsets the variables and keys that etcd 3.7 ignores, as far as they make `check` fail. Changes nothing if it
    /// fails without them, too. `file` is the path of the configuration file.
    pub(super) fn drop_leftovers(&mut self, file: &str, check: impl Fn(&FlagSet) -> Result<(), String>) -> Vec<Note> {
        let mut rest = self.clone();
        let is_leftover = |name: &&str, (_, source): &mut (String, Source)| match source {
            Source::CommandLine => false,
            Source::Environment => defs::is_removed(name),
            Source::File(_) => defs::is_unchecked_key(name),
        };
        let leftovers: Vec<_> = rest.values.extract_if(.., |name, value| is_leftover(name, value)).collect();
        if leftovers.is_empty() || check(self).is_ok() || check(&rest).is_err() {
            return Vec::new();
        }
        let mut notes = Vec::new();
        for (name, value) in leftovers {
            rest.values.insert(name, value);
            let Err(reason) = check(&rest) else { continue };
            notes.push(match rest.values.remove(name) {
                Some((_, Source::File(Place { line, key }))) => {
                    Note::IgnoredKey { place: format!("{file}:{line}"), key, reason }
                }
                _ => Note::IgnoredEnv { name: env_name(name), reason },
            });
        }
        *self = rest;
        notes
    }

    pub(crate) fn unset(&mut self, name: &str) {
        self.values.remove(name);
    }

    /// Where the configuration file sets the flag. `None` if it does not.
    pub fn place(&self, name: &str) -> Option<&Place> {
        match self.values.get(name) {
            Some((_, Source::File(place))) => Some(place),
            _ => None,
        }
    }

    /// Where the configuration file sets a flag to the name of a file that `text` mentions. If there are several such
    /// flags, the file that is mentioned first counts.
    pub(crate) fn place_of_file_in(&self, text: &str) -> Option<&Place> {
        let is_part = |c: char| c.is_alphanumeric() || "/._-".contains(c);
        let mention = |file: &str| {
            let mut found = text.match_indices(file).map(|(start, _)| start);
            found.find(|start| !text[..*start].ends_with(is_part) && !text[start + file.len()..].starts_with(is_part))
        };
        let files = self.values.iter().filter(|(name, (file, _))| name.ends_with("-file") && !file.is_empty());
        let mentioned = files.filter_map(|(name, (file, _))| Some((mention(file)?, self.place(name)?)));
        mentioned.min().map(|(_, place)| place)
    }

    /// Finds the key of the configuration file that causes an error of a check. The checks themselves do not know
    /// keys and lines. `persists` tells whether a set of flags leads to the same error. This function unsets each flag
    /// that makes no difference to the error, and returns the first place of the flags that remain.
    pub(crate) fn culprit(mut self, persists: impl Fn(&FlagSet) -> bool) -> Option<Place> {
        loop {
            let names: Vec<&'static str> = self.values.keys().copied().collect();
            for name in &names {
                let removed = self.values.remove(name);
                if !persists(&self) {
                    self.values.extend(removed.map(|value| (*name, value)));
                }
            }
            // Unsetting a flag can make a former one superfluous, so all are tried again until none can be unset.
            if self.values.len() == names.len() {
                return names.iter().filter_map(|name| self.place(name)).min().cloned();
            }
        }
    }

    /// Refuses flags that etcd has removed. Returns notes about flags that are deprecated, renamed or without
    /// effect.
    pub(crate) fn check_supported(&self) -> Result<Vec<Note>, Stop> {
        let mut notes = Vec::new();
        for (name, (value, source)) in &self.values {
            let Some(def) = defs::find(name) else { continue };
            let at_default = value::same(def.kind, value, def.default);
            let written = |name: &str| match source {
                Source::CommandLine => format!("--{name}"),
                Source::Environment => env_name(name),
                Source::File(_) => name.to_string(),
            };
            notes.extend(defs::deprecation(name).map(Note::Deprecated));
            if let Some(now) = defs::present_name(name).filter(|_| def.status == Status::Works) {
                notes.push(Note::Renamed { old: written(name), new: written(now) });
            }
            match def.status {
                _ if def.kind == Kind::Ignored => notes.push(Note::Ignored(name.to_string())),
                Status::Removed(instead) if !at_default => {
                    return Err(Stop::Refused(format!("\"--{name}\" was removed from etcd, {instead}")));
                }
                Status::SafeNoOp if !at_default && defs::deprecation(name).is_none() => {
                    notes.push(Note::NoEffect(name.to_string()))
                }
                _ => {}
            }
        }
        Ok(notes)
    }

    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// The flag's value as text: the value that was set, or the default.
    ///
    /// # Panics
    /// If the table has no such flag, which is a bug.
    pub fn text(&self, name: &str) -> &str {
        let set = self.values.get(name).or_else(|| defs::former_names(name).find_map(|name| self.values.get(name)));
        match set {
            Some((value, _)) => value,
            None => defs::find(name).unwrap_or_else(|| panic!("no flag --{name} in the table")).default,
        }
    }

    /// The value of a flag of kind `Bool`. Parsing cannot fail, because every value in a `FlagSet` has passed
    /// its check.
    pub fn bool(&self, name: &str) -> bool {
        value::parse_bool(self.text(name)).unwrap_or_default()
    }

    /// Like [`FlagSet::bool`], for a flag that is on by default under etcd's name.
    pub(super) fn bool_or_etcd(&self, name: &str) -> bool {
        if self.is_set(name) { self.bool(name) } else { self.is_etcd }
    }

    pub fn u64(&self, name: &str) -> u64 {
        value::parse_u64(self.text(name)).unwrap_or_default()
    }

    /// The value of a duration flag in milliseconds. A negative duration counts as 0.
    pub(crate) fn duration_ms(&self, name: &str) -> u64 {
        let ns = parse_duration(self.text(name)).unwrap_or_default();
        u64::try_from(ns / 1_000_000).unwrap_or(0)
    }

    /// The value of a duration flag. A negative duration counts as 0.
    pub(crate) fn duration(&self, name: &str) -> Duration {
        let ns = parse_duration(self.text(name)).unwrap_or_default();
        Duration::from_nanos(u64::try_from(ns).unwrap_or(0))
    }

    /// The values of a flag that is a comma-separated list, sorted and without duplicates.
    pub fn list(&self, name: &str) -> Vec<String> {
        let mut list = match self.place(name).and(self.entries.get(name)) {
            Some(entries) => entries.clone(),
            None => self.text(name).split(',').map(str::to_string).collect(),
        };
        list.sort();
        list.dedup();
        list
    }
}

pub(super) fn used_env(flag: &str, value: &str) -> Note {
    let value = if defs::is_secret(flag) || has_login(value) { HIDDEN } else { value };
    Note::UsedEnv { name: env_name(flag), value: value.to_owned() }
}

/// A command line as it is logged.
pub(crate) fn without_secrets(args: &[String]) -> Vec<String> {
    let is_secret = |flag: &str| flag.starts_with('-') && defs::is_secret(flag.trim_start_matches('-'));
    let shown = |(arg, before): (&String, &str)| match arg.split_once('=') {
        _ if is_secret(before) && !before.contains('=') || !arg.starts_with('-') && has_login(arg) => HIDDEN.to_owned(),
        Some((flag, value)) if is_secret(flag) || has_login(value) => format!("{flag}={HIDDEN}"),
        _ => arg.clone(),
    };
    args.iter().zip(std::iter::once("").chain(args.iter().map(String::as_str))).map(shown).collect()
}

/// Whether a value has a URL with a user and a password.
fn has_login(value: &str) -> bool {
    value.split_once("://").and_then(|(_, rest)| rest.split_once('@')).is_some_and(|(login, _)| login.contains(':'))
}

/// The environment variable of a flag: `listen-client-urls` becomes `ETCD_LISTEN_CLIENT_URLS`.
pub fn env_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_"))
}
