//! The command tree: finds the command that a command line names, and prints the help.
//!
//! Command lines are interpreted as by cobra, the library that etcdctl uses for them. A unique prefix of a command's
//! name is enough. The flags of a parent command may stand before or after the subcommand's name. An unknown command
//! is answered with suggestions.
//!
//! The tree has only names, flag tables, texts and function pointers. The functions are in `commands/`.

use lockstep_host::golang::quote;
use lockstep_host::text::lines::distance;

use crate::flags::{Flag, Kind};
use crate::{Action, Failure, emit, guide};

/// A command, or a group of commands.
#[derive(Debug)]
pub struct Command {
    pub name: &'static str,
    /// The arguments, as the usage line shows them after the command's name.
    pub usage: &'static str,
    /// Further arguments are [surplus](crate::surplus). Most commands check theirs themselves, with etcdctl's texts.
    pub most_args: usize,
    pub short: &'static str,
    pub long: &'static str,
    /// Flags that apply to this command, but not to its subcommands.
    pub flags: &'static [Flag],
    /// Flags that apply to this command and all its subcommands.
    pub shared: &'static [Flag],
    pub children: &'static [Command],
    /// The function that runs the command. A group has none; running a group prints its help.
    pub action: Option<Action>,
}

impl Command {
    pub(crate) const fn at_most(self, most_args: usize) -> Command {
        Command { most_args, ..self }
    }
}

/// The result of [`find`]: the path from the root to the command, and the arguments that do not name the command.
#[derive(Debug)]
pub struct Found {
    pub path: Vec<&'static Command>,
    pub rest: Vec<Vec<u8>>,
}

impl Found {
    pub fn command(&self) -> &'static Command {
        self.path[self.path.len() - 1]
    }

    /// The flags that the command inherits from its parent commands.
    pub(crate) fn inherited(&self) -> Vec<&'static Flag> {
        self.path[..self.path.len() - 1].iter().rev().flat_map(|command| command.shared).collect()
    }

    /// All flag tables that apply to this command.
    pub(crate) fn tables(&self) -> Vec<&'static [Flag]> {
        let own = self.command().flags;
        std::iter::once(own).chain(self.path.iter().map(|command| command.shared)).collect()
    }
}

/// Finds the command that a command line names. If there is no such command, the error is the text for the user.
pub fn find(root: &'static Command, program: &str, args: &[Vec<u8>]) -> Result<Found, String> {
    let mut found = Found { path: vec![root], rest: args.to_vec() };
    loop {
        let words = words_of(&found);
        let Some(word) = words.first() else { return Ok(found) };
        let is_top = found.path.len() == 1;
        match child(found.command(), word, |name| {
            if is_top { is_ours(name, program) } else { matches!(name, "replace" | "retain" | "recover") }
        }) {
            Some(next) => {
                let at = found.rest.iter().position(|arg| arg == word).expect("the word came from the rest");
                found.rest.remove(at);
                found.path.push(next);
            }
            None if found.path.len() > 1 => return Ok(found),
            None => {
                let word = String::from_utf8_lossy(word);
                let mut text = format!("unknown command {} for \"{program}\"", quote(word.as_bytes()));
                let close = suggestions(root, program, &word);
                if !close.is_empty() {
                    text.push_str("\n\nDid you mean this?\n");
                    close.iter().for_each(|name| text.push_str(&format!("\t{name}\n")));
                }
                return Err(text);
            }
        }
    }
}

/// Whether the command is missing in the program that this one replaces: in etcdutl if `program` is `etcdutl`,
/// otherwise in etcdctl. Such commands cannot be abbreviated, so that every abbreviation means the same as there.
fn is_ours(command: &str, program: &str) -> bool {
    matches!(command, "archive" | "backups" | "cluster" | "diff" | "export" | "history" | "import" | "log" | "pki")
        || matches!(command, "doctor" | "du" | "salvage" | "tenant" | "top" | "undo" | "verify")
        || matches!(command, "hashkv" | "migrate") && program != "etcdutl"
}

/// Returns the subcommand named `word`, or else the only subcommand whose name begins with `word`. Commands
/// for which `is_ours` returns true must be written in full.
fn child(command: &'static Command, word: &[u8], is_ours: impl Fn(&str) -> bool) -> Option<&'static Command> {
    if let Some(exact) = command.children.iter().find(|child| child.name.as_bytes() == word) {
        return Some(exact);
    }
    let theirs = command.children.iter().filter(|child| !is_ours(child.name));
    let mut close = theirs.filter(|child| child.name.as_bytes().starts_with(word));
    close.next().filter(|_| close.next().is_none())
}

/// Returns the arguments in `found.rest` that are neither flags nor values of flags. As in cobra, the argument after
/// an unknown flag is taken for the value of that flag.
fn words_of(found: &Found) -> Vec<Vec<u8>> {
    let tables = found.tables();
    let is_bool = |pick: &dyn Fn(&Flag) -> bool| {
        tables.iter().flat_map(|table| table.iter()).any(|flag| pick(flag) && flag.kind == Kind::Bool)
    };
    let mut words = Vec::new();
    let mut rest = found.rest.iter();
    while let Some(arg) = rest.next() {
        if arg.as_slice() == b"--" {
            break;
        }
        let takes_next = if arg.contains(&b'=') {
            false
        } else if let Some(name) = arg.strip_prefix(b"--") {
            name != b"help" && !is_bool(&|flag| flag.name.as_bytes() == name)
        } else {
            let letter = arg.get(1).map(|&b| b as char);
            arg.len() == 2 && arg[0] == b'-' && letter != Some('h') && !is_bool(&|flag| flag.short == letter)
        };
        if takes_next {
            if rest.len() <= 1 {
                break;
            }
            rest.next();
        } else if !arg.is_empty() && arg[0] != b'-' {
            words.push(arg.clone());
        }
    }
    words
}

/// Returns the names that are similar to `word`. Commands that only Lockstep has are suggested if there are no others.
fn suggestions(root: &'static Command, program: &str, word: &str) -> Vec<&'static str> {
    let lower = word.to_lowercase();
    let is_close = |name: &&str| *name != "help" && (distance(&lower, name) <= 2 || name.starts_with(&lower));
    let close = root.children.iter().map(|child| child.name).filter(is_close);
    let (ours, theirs): (Vec<_>, Vec<_>) = close.partition(|name| is_ours(name, program));
    if theirs.is_empty() { ours } else { theirs }
}

/// Implements `help [words…]`: prints the help of the command that the words name. If there is no such command,
/// prints an error and the help of the root command.
pub(crate) fn help_topic(root: &'static Command, program: &str, words: &[Vec<u8>]) -> Result<(), Failure> {
    match find(root, program, words) {
        Ok(found) => emit(help(&found.path, program).as_bytes()),
        Err(_) => {
            let topic = words.iter().map(|word| format!("`{}`", String::from_utf8_lossy(word)));
            crate::say_error(&format!("Unknown help topic [{}]", topic.collect::<Vec<_>>().join(" ")));
            crate::say_error_bytes(help(&[root], program).as_bytes());
        }
    }
    Ok(())
}

/// Returns the help of the last command in `path`.
pub(crate) fn help(path: &[&'static Command], program: &str) -> String {
    let command = path[path.len() - 1];
    let words: Vec<&str> = path.iter().skip(1).map(|command| command.name).collect();
    let title = if words.is_empty() { program.to_string() } else { words.join(" ") };
    let mut line = vec![program];
    line.extend(words);
    if !command.usage.is_empty() {
        line.push(command.usage);
    }
    let mut text = format!("NAME:\n\t{title} - {}\n\nUSAGE:\n\t{} [flags]\n\n", command.short, line.join(" "));
    if path.len() == 1 {
        text.push_str(&format!(
            "VERSION:\n\t{}\n\nAPI VERSION:\n\t{}\n\n",
            crate::version(program),
            crate::API_VERSION
        ));
    }
    if !command.children.is_empty() {
        let mut leaves = Vec::new();
        collect(command, "", &mut leaves);
        leaves.sort();
        text.push_str("COMMANDS:\n");
        if path.len() == 1 {
            text.push_str(&guide::by_task(leaves));
        } else {
            columns(&mut text, "\t", leaves.into_iter().map(|(name, short)| (name, short.to_string())).collect());
        }
        text.push('\n');
    }
    let description = guide::description(&title, command.long);
    if !description.is_empty() {
        text.push_str("DESCRIPTION:\n");
        description.lines().for_each(|line| text.push_str(&format!("\t{line}\n")));
        text.push('\n');
    }
    text.push_str(&guide::examples_and_codes(&title, program));
    text.push_str("OPTIONS:\n");
    let groups = path[1..].iter().flat_map(|command| command.shared);
    let own = command.flags.iter().chain(groups).chain(if path.len() == 1 { command.shared } else { &[] });
    let mut rows = Vec::from_iter(own.map(option));
    rows.push(("  -h, --help[=false]".into(), format!("help for {}", command.name)));
    columns(&mut text, "", sorted(rows));
    let root = path[0];
    if path.len() > 1 && !root.shared.is_empty() {
        text.push_str("\nGLOBAL OPTIONS:\n");
        // The tree of `etcdutl` lacks that command.
        if root.children.iter().any(|child| child.name == "options") {
            text.push_str(&format!("\t`{program} options` lists the global flags, such as --endpoints.\n"));
        } else {
            text.push_str(&options(root.shared));
        }
    }
    text.push('\n');
    text
}

/// Formats a table of flags for the help.
pub fn options(flags: &[Flag]) -> String {
    let mut text = String::new();
    columns(&mut text, "", sorted(flags.iter().map(option).collect()));
    text
}

fn collect(command: &'static Command, above: &str, leaves: &mut Vec<(String, &'static str)>) {
    for child in command.children {
        let name = if above.is_empty() { child.name.to_string() } else { format!("{above} {}", child.name) };
        if child.children.is_empty() {
            leaves.push((name, child.short));
        } else {
            collect(child, &name, leaves);
        }
    }
}

fn option(flag: &Flag) -> (String, String) {
    let short = flag.short.map_or("    ".to_string(), |short| format!("-{short}, "));
    let default = match flag.kind {
        Kind::Bool => format!("[={}]", flag.default),
        Kind::Text => format!("=\"{}\"", flag.default),
        Kind::List => format!("=[{}]", flag.default),
        Kind::Int | Kind::Count | Kind::Count32 | Kind::Duration => format!("={}", flag.default),
    };
    (format!("  {short}--{}{default}", flag.name), flag.help.to_string())
}

fn sorted(mut rows: Vec<(String, String)>) -> Vec<(String, String)> {
    let name = |row: &(String, String)| {
        let name = row.0.split("--").last().unwrap_or_default();
        name.split(['=', '[']).next().unwrap_or_default().to_string()
    };
    rows.sort_by_key(name);
    rows
}

fn columns(text: &mut String, indent: &str, rows: Vec<(String, String)>) {
    let width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    for (name, help) in rows {
        text.push_str(&format!("{indent}{name:width$}  {help}\n"));
    }
}
