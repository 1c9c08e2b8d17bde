//! The flags that etcd lacks. By etcd's rules, a configuration file or a repetition drops a flag in silence. These
//! flags decide about logins, backups and encryption, so each of their values takes effect or gets a warning.

use lockstep_host::text::lines::distance;

use super::flags::{FlagDef, FlagSet, Kind, Note, Source, env_name, used_env};
use super::{archive, defs, refusal, value};

/// The place of a [`Note::IgnoredKey`] that is about a flag.
pub(crate) const COMMAND_LINE: &str = "command line";
/// etcd has a key for this flag, which its examples leave empty.
const ALLOWED_CN: &str = "client-cert-allowed-cn";
const ADOPT: &str = "adopt-etcd-data";
const EMPTY: &str = "it is empty";

/// A value beside a configuration file.
struct Given<'a> {
    def: FlagDef,
    source: Source,
    value: &'a str,
}

/// Adds the values of the command line and of variables to those of a file. Releases up to 0.4.0 ignored them, so an
/// invalid one stops the start only if nothing else would keep the data safe.
pub(super) fn add_to_file(
    flags: &mut FlagSet,
    line: &FlagSet,
    env: &[(String, String)],
    notes: &mut Vec<Note>,
) -> Result<(), String> {
    let (all, is_complete) = (given(line, env), refusal(flags).is_ok());
    let add = |flags: &FlagSet, given: &Given| {
        let more = given.added_to(flags, line)?;
        if is_complete { refusal(&more).map(|()| more) } else { Ok(more) }
    };
    for given in &all {
        // A feature must not begin with a default in place of its key, or of its retention.
        let mut guards = all.iter().filter(|other| other.guarded(flags, line) == Some(given.def.name));
        let added =
            add(flags, given).and_then(|more| guards.try_for_each(|it| add(&more, it).map(drop)).map(|()| more));
        let is_in_use =
            |feature| feature == ADOPT && flags.is_etcd || feature != ADOPT && !flags.text(feature).is_empty();
        if let (Err(reason), true) = (&added, given.guarded(flags, line).is_some_and(is_in_use)) {
            return Err(format!("--{} or {}: {reason}", given.def.name, env_name(given.def.name)));
        }
        match added {
            Ok(more) => {
                *flags = more;
                notes.extend((given.source == Source::Environment).then(|| used_env(given.def.name, given.value)));
            }
            Err(reason) => notes.push(ignored(given.def.name, &given.source, "", reason)),
        }
    }
    // Empty and mistyped variables get the same warnings as without a file.
    let sets_nothing =
        |(name, value): &&(String, String)| match defs::own().map(|def| distance(&env_name(def.name), name)).min() {
            Some(0) => value.is_empty(),
            errors => matches!(errors, Some(1 | 2)),
        };
    let _ = FlagSet::default().read_env(&Vec::from_iter(env.iter().filter(sets_nothing).cloned()), notes);
    Ok(())
}

/// Warnings about values that are empty, replaced by later ones, or given to a proxy. `file` is the path of the
/// configuration file.
pub(super) fn without_effect(flags: &FlagSet, file: &str) -> Vec<Note> {
    let note = |FlagDef { name, kind, .. }| {
        let Some(source) = flags.source(name) else {
            // A key without a value.
            let (place, key, reason) = (file.to_owned(), name.to_owned(), EMPTY.to_owned());
            let is_empty = flags.dropped(name).next().is_some() && ![archive::URL, archive::RECIPIENT].contains(&name);
            return (is_empty && name != ALLOWED_CN).then_some(Note::IgnoredKey { place, key, reason });
        };
        let value = flags.text(name);
        let is_replaced = |former: &str| !former.is_empty() && !value::same(kind, former, value);
        let reason = match name {
            _ if flags.text("proxy") != "off" && name != ALLOWED_CN => "it has no effect on a proxy",
            // These have warnings of their own.
            archive::URL | archive::RECIPIENT => return None,
            _ if flags.dropped(name).any(is_replaced) => "it is repeated, and only its last value counts",
            _ if value.is_empty() && matches!(kind, Kind::Text | Kind::List) => EMPTY,
            _ => return None,
        };
        Some(ignored(name, source, file, reason.to_owned()))
    };
    defs::own().filter_map(note).collect()
}

impl Given<'_> {
    /// The feature that would delete, expose or convert data without this value. `None` if another value overrides it.
    fn guarded(&self, flags: &FlagSet, line: &FlagSet) -> Option<&'static str> {
        let name = self.def.name;
        match name {
            _ if flags.place(name).is_some() || self.source == Source::Environment && line.is_set(name) => None,
            archive::RECIPIENT | "archive-retention" => Some(archive::URL),
            "backup-retention" => Some("backup-dir"),
            "audit-log-on-failure" => Some("audit-log"),
            ADOPT => Some(ADOPT),
            _ => None,
        }
    }

    fn added_to(&self, flags: &FlagSet, line: &FlagSet) -> Result<FlagSet, String> {
        let (FlagDef { name, kind, .. }, mut more) = (self.def, flags.clone());
        if self.source == Source::Environment {
            line.check_variable(name)?;
            value::check(kind, self.value).map_err(|why| format!("invalid value {:?}: {why}", self.value))?;
        }
        match flags.place(name).filter(|_| !flags.text(name).is_empty()) {
            Some(_) if value::same(kind, flags.text(name), self.value) => {}
            Some(place) => {
                let written = if self.source == Source::Environment { env_name(name) } else { format!("--{name}") };
                return Err(format!("{written} is ignored, because line {} of the file has another value", place.line));
            }
            None => more.set(name, self.value.to_owned(), self.source.clone()),
        }
        line.dropped(name).for_each(|former| more.note_dropped(name, former.to_owned()));
        Ok(more)
    }
}

/// In the order of the table, where a flag follows those that it needs.
fn given<'a>(line: &'a FlagSet, env: &'a [(String, String)]) -> Vec<Given<'a>> {
    let values = |def: FlagDef| {
        let flag =
            line.is_set(def.name).then(|| Given { def, source: Source::CommandLine, value: line.text(def.name) });
        let variable = env.iter().find(|(name, value)| *name == env_name(def.name) && !value.is_empty());
        flag.into_iter().chain(variable.map(|(_, value)| Given { def, source: Source::Environment, value }))
    };
    defs::own().flat_map(values).collect()
}

fn ignored(name: &str, source: &Source, file: &str, reason: String) -> Note {
    match source {
        Source::CommandLine => Note::IgnoredKey { place: COMMAND_LINE.to_owned(), key: format!("--{name}"), reason },
        Source::Environment => Note::IgnoredEnv { name: env_name(name), reason },
        Source::File(at) => Note::IgnoredKey { place: format!("{file}:{}", at.line), key: at.key.clone(), reason },
    }
}
