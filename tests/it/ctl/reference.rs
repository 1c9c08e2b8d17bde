//! Keeps `docs/reference/commands.md` equal to the help of `lockstepctl`. With `LOCKSTEP_UPDATE_DOCS=1`, the test
//! writes the page.

use std::path::Path;

use crate::util::process::{command, lockstepctl, run_to_end};

const PAGE: &str = "docs/reference/commands.md";
const UPDATE: &str = "make docs";
const INTRODUCTION: &str = "\
# Commands of lockstepctl

<!-- Generated from `--help` by `make docs`. -->

`lockstepctl` has the commands of etcdctl and etcdutl, and adds its own. [Client differences](client-differences.md)
lists where it behaves differently. With `ETCDCTL_API=2` it has the [commands of the v2 API](v2-commands.md) instead.
";
const GLOBAL_FLAGS: &str = "\
## Global flags

Every command accepts these flags. Each also has an environment variable: `--endpoints` is `ETCDCTL_ENDPOINTS`. Here
and below, a flag is shown with its default.
";

#[test]
fn the_page_is_current() {
    assert_current(PAGE, &page());
}

/// Compares a generated page with its file, or updates that file.
pub fn assert_current(page: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
    if std::env::var_os("LOCKSTEP_UPDATE_DOCS").is_some() {
        std::fs::write(&path, expected).unwrap();
    }
    let actual = std::fs::read_to_string(&path).unwrap();
    let difference = actual.lines().zip(expected.lines()).find(|(in_page, in_help)| in_page != in_help);
    assert!(actual == expected, "{page} is out of date; run `{UPDATE}`. First difference: {difference:?}");
}

fn page() -> String {
    let overview = help("");
    let commands = commands(&overview);
    assert!(commands.len() > 50, "commands are missing from:\n{overview}");

    let mut page = format!("{INTRODUCTION}\n");
    page += "| task | command | what it does |\n| --- | --- | --- |\n";
    let mut last_task = "";
    for &[task, name, summary] in &commands {
        let task = if std::mem::replace(&mut last_task, task) == task { String::new() } else { format!("{task} ") };
        page += &format!("| {task}| [`{name}`](#{}) | {summary} |\n", name.replace(' ', "-"));
    }
    page += &format!("\n{GLOBAL_FLAGS}\n```text\n{}\n```\n\n## Commands\n", flags(&overview));
    for [_, name, _] in &commands {
        page += &format!("\n### {name}\n\n```text\n{}\n```\n", entry(&help(name)));
    }
    page
}

/// The task, name and summary of each command in the program's help.
pub(super) fn commands(overview: &str) -> Vec<[&str; 3]> {
    let list = overview.split_once("COMMANDS:\n").unwrap().1.split_once("\n\nOPTIONS:").unwrap().0;
    let mut commands = Vec::new();
    for (task, rows) in list.split("\n\n").map(|group| group.split_once(":\n").expect("a task")) {
        let rows = rows.lines().map(|row| row.split_once("  ").expect("a summary"));
        commands.extend(rows.map(|(name, summary)| [task, name, summary].map(str::trim)));
    }
    commands
}

/// The help of one command, without the global flags.
fn entry(help: &str) -> String {
    let usage = section(help, "USAGE:").join("\n");
    let description = section(help, "DESCRIPTION:").join("\n");
    let examples = section(help, "EXAMPLES:").join("\n");
    let codes = Vec::from_iter(section(help, "EXIT CODES:").iter().map(|row| format!("exit {row}"))).join("\n");
    let flags = flags(help);
    let parts = [usage.trim_end_matches(" [flags]"), &description, &examples, &flags, &codes];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n\n")
}

fn flags(help: &str) -> String {
    let mut rows = section(help, "OPTIONS:");
    rows.retain(|row| !row.contains("--help[=false]") && !row.contains("--version[=false]"));
    rows.join("\n")
}

/// The lines under a heading of a help text, without their leading tab. Empty if there is no such heading.
pub(super) fn section<'a>(help: &'a str, heading: &str) -> Vec<&'a str> {
    let lines = help.lines().skip_while(|line| *line != heading).skip(1);
    let indented = lines.take_while(|line| line.starts_with(['\t', ' ']));
    indented.map(|line| line.strip_prefix('\t').unwrap_or(line).trim_end()).collect()
}

pub(super) fn help(name: &str) -> String {
    let args: Vec<&str> = name.split_whitespace().chain(["--help"]).collect();
    let ended = run_to_end(command(&lockstepctl(), &std::env::temp_dir(), &args, &[]));
    assert_eq!(ended.code, Some(0), "{name} --help: {}", ended.stderr);
    ended.stdout
}
