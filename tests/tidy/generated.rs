//! Keeps the pages of flags, and of the simulator's parts, equal to the code that declares these things. With
//! `LOCKSTEP_UPDATE_DOCS=1`, as in `make docs`, the test writes the pages.

use std::collections::BTreeMap;

use lockstep_core::Mutation;
use lockstep_core::member::life_cycle::table::{Advice, ROWS, State};
use lockstep_sim::knobs::Knobs;

use super::root;
use super::tree::{File, Tree};

/// A page's name in `docs/`, the path of its source, and the function that makes its text from that path.
type Page = (&'static str, &'static str, fn(&str) -> String);

const PAGES: &[Page] = &[
    ("reference/flags", "src/server/config/defs.rs", flags),
    ("reference/states", "src/core/member/life_cycle/table.rs", states),
    ("simulator/knobs", "sim/src/knobs.rs", knobs),
    ("simulator/faults", "sim/src/fault/", faults),
    ("simulator/operations", "sim/src/ops/", operations),
    ("simulator/checkers", "sim/src/check/", checkers),
    ("simulator/bugs", "src/core/mutation/", bugs),
];

const FLAGS: &str = "\
# Flags of lockstepd

[Configuration](configuration.md) explains environment variables, the configuration file and the feature gates, and
lists where a flag means something different than in etcd.
";
const STATES: &str = "\
# States of a starting member

A member examines its directory, and takes the first row that matches. After each step, it consults the table again.
The server, the simulator and `lockstepctl doctor` share this table.

`--force-new-cluster` and `cluster recover` overrule the markers of a divergence, a recovery and damage, and rule out
repairs. The flag is *spent*, and ignored, if the last process has run with it in a cluster of several. A copy at other
peer URLs is forced whatever its cluster does. A restore that is copied over a directory overrules all former markers.

To *replace* a member, run [`lockstepctl doctor`](../operating/recovery.md#doctor). It prints the commands, and chooses
another way if the directory may have the last copy of the data.

| evidence | the member | what to do |
| --- | --- | --- |
";
const KNOBS: &str = "\
# Knobs of the simulator

A knob is a parameter of a [simulated cluster](../internals/simulator.md). Each run prints its knobs. A scenario uses
the plain value unless it has a line such as `knob fsync_us 20000`. The table shows these values for `members 3` and
`until 60s`.

A long run of `--profile swarm` draws its knobs, and also which kinds of faults and workloads occur. The profile `calm`
has no faults and no jitter, and `lite` has few, short faults.
";
const FAULTS: &str = "\
# Faults of the simulator

Each section has the lines and the model of one file in `sim/src/fault/`. The
[simulator reference](../internals/simulator-reference.md#faults) lists the faults by topic.
";
const OPERATIONS: &str = "\
# Client operations of the simulator

Each section has the operations of one file in `sim/src/ops/`. The
[simulator reference](../internals/simulator-reference.md#client-operations) has the plain reads and writes.
";
const CHECKERS: &str = "\
# Checkers of the simulator

Checkers see the events of a [simulated run](../internals/simulator.md) in order, and change nothing.
[Promises](../internals/promises.md) maps the manual's promises to them. A run can also fail with
[three other names](../internals/simulator-reference.md#other-verdicts).
";
const BUGS: &str = "\
# Deliberate bugs

A checker that never objects proves nothing. So the [simulator](../internals/simulator.md) contains bugs that have
shipped somewhere, or that are easy to make. `make mutants` switches on one at a time. A bug counts as found if three
conditions hold: one of the checkers that it names fails, the same seeds pass without the bug, and they pass with the
bug when the faults that trigger it are off. Only `mutants` switches the other checkers off; in `run`, `swarm` and
`replay` all take part.

This search is guided: each bug has a cluster size, knobs and faults that suit it, and a few have a scenario. It tests
the checkers. [Blind mutants](../internals/simulator.md#blind-mutants) test the search.
";

#[test]
fn each_page_is_current() {
    for (name, source, generate) in PAGES {
        let path = root().join(format!("docs/{name}.md"));
        let expected = format!("<!-- Generated from `{source}` by `make docs`. -->\n\n{}", generate(source));
        if std::env::var_os("LOCKSTEP_UPDATE_DOCS").is_some() {
            std::fs::write(&path, &expected).expect("a writable page");
        }
        let actual = std::fs::read_to_string(&path).unwrap_or_default();
        let difference = actual.lines().zip(expected.lines()).find(|(in_page, in_code)| in_page != in_code);
        assert!(actual == expected, "{name}.md is out of date; run `make docs`. First difference: {difference:?}");
    }
}

/// Reads the rows as text, because this crate does not depend on the server.
fn flags(source: &str) -> String {
    let text = read(source);
    let table = text.split_once("pub const SECTIONS").expect("the table of flags").1;
    let mut page = FLAGS.to_owned();
    for row in table.lines().take_while(|row| *row != "];") {
        let escaped = row.replace("\\\"", "\0").replace('|', "\\|");
        let texts: Vec<String> = escaped.split('"').skip(1).step_by(2).map(|text| text.replace('\0', "\"")).collect();
        page += &match texts.as_slice() {
            [] => continue,
            [title] if row.contains("Section {") => {
                format!("\n## {title}\n\n| flag | default | meaning |\n| --- | --- | --- |\n")
            }
            [name, .., instead, _] if row.contains(", Removed(") => format!("| `--{name}` | | Refused: {instead}. |\n"),
            [name, .., default, help] => {
                let default = if default.is_empty() { String::new() } else { format!("`{default}` ") };
                let note = if row.contains(", SafeNoOp,") { "**Accepted, without effect.** " } else { "" };
                format!("| `--{name}` | {default}| {note}{} |\n", help.trim_end_matches(':'))
            }
            _ => panic!("{source} must have each flag in one line: {row}"),
        };
    }
    page
}

fn states(_: &str) -> String {
    let advised = |advice| match advice {
        Advice::RemoveForce => "remove the flag, or stop the other cluster",
        Advice::Replace => "replace the member",
        Advice::FindLog => "mount the log's disk, or correct `--wal-dir`; if the log is lost, replace the member",
        Advice::FollowError => "follow the error",
    };
    ROWS.iter().fold(STATES.to_owned(), |page, row| {
        let (does, advice) = match row.state {
            State::Tidying => ("completes the move, or deletes the marker", ""),
            State::Asking => ("asks its peers", ""),
            State::Waiting => ("waits", "start the other members"),
            State::Repairing => ("[repairs itself](recovery.md#self-repair)", ""),
            State::Joining => ("joins or bootstraps a cluster, unless a peer knows of an earlier start", ""),
            State::Booting => ("opens store and log", ""),
            State::Running => ("runs", ""),
            State::Refused(advice) => ("exits with 1", advised(advice)),
            State::Excluded(advice) => ("exits with 0", advised(advice)),
        };
        format!("{page}| {} | {does} | {advice} |\n", row.when)
    })
}

fn knobs(source: &str) -> String {
    let text = read(source);
    let mut page = format!("{KNOBS}\n| knob | plain value | meaning |\n| --- | ---: | --- |\n");
    for (name, value) in Knobs::plain(3, 60_000).numbers() {
        let before = text.split_once(&format!("\n    {name} = ")).expect("its declaration").0;
        let mut comment: Vec<&str> = before.lines().rev().map_while(|line| line.strip_prefix("    /// ")).collect();
        assert!(!comment.is_empty(), "the knob {name} needs a doc comment");
        comment.reverse();
        page += &format!("| `{name}` | {value} | {} |\n", comment.join(" "));
    }
    page
}

fn faults(source: &str) -> String {
    format!("{FAULTS}{}", sections(source, |file| file.text.contains(": Kind =")))
}

fn operations(source: &str) -> String {
    format!("{OPERATIONS}{}", sections(source, |file| file.path != "mod.rs"))
}

fn checkers(source: &str) -> String {
    let folder = Tree::read(&root().join(source));
    // The checker of the runs with an operator does not implement the trait.
    let mut paths = BTreeMap::from([("operators", "sim/src/world/fleet/ledger.rs".to_owned())]);
    for checker in lockstep_sim::check::all(&Knobs::plain(3, 60_000)) {
        let method = format!("fn name(&self) -> &'static str {{\n        {:?}", checker.name());
        paths.insert(checker.name(), format!("{source}{}", path_with(&folder, &method)));
    }
    let mut page = CHECKERS.to_owned();
    for (name, path) in paths {
        let comment = head_comment(&read(&path));
        // A block in a `mod.rs` lists the files of its folder.
        let is_file_list = |paragraph: &&str| path.ends_with("/mod.rs") && paragraph.starts_with("```");
        let paragraphs: Vec<&str> = comment.split("\n\n").filter(|paragraph| !is_file_list(paragraph)).collect();
        page += &format!("\n## {name}\n\n{}\n\nSource: `{path}`\n", paragraphs.join("\n\n"));
    }
    page
}

fn bugs(source: &str) -> String {
    let folder = Tree::read(&root().join(source));
    let mut topics = BTreeMap::<&str, String>::new();
    for bug in Mutation::ALL {
        let path = path_with(&folder, &format!(" {:?} {{", bug.name()));
        let rows = topics.entry(path.trim_end_matches(".rs")).or_default();
        *rows += &format!("| `{}` | {} | {} |\n", bug.name(), bug.about(), bug.source());
    }
    let mut page = BUGS.to_owned();
    for (topic, rows) in topics {
        page += &format!("\n## {topic}\n\n| name | what is wrong | source |\n| --- | --- | --- |\n{rows}");
    }
    page
}

/// A section for each chosen file of the folder, with the file's head comment.
fn sections(source: &str, is_chosen: fn(&File) -> bool) -> String {
    let folder = Tree::read(&root().join(source));
    let mut text = String::new();
    for file in folder.rust().filter(|&file| is_chosen(file)) {
        let comment = head_comment(&file.text).replace("# Model\n\n", "").replace("\n# ", "\n### ");
        text += &format!("\n## {}\n\n{comment}\n", file.path.trim_end_matches(".rs"));
    }
    text
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The path, within the folder, of the file that contains the text.
fn path_with<'a>(folder: &'a Tree, text: &str) -> &'a str {
    &folder.rust().find(|file| file.text.contains(text)).unwrap_or_else(|| panic!("no file has {text}")).path
}

/// The comment at the top of a Rust file, with its links to items as plain names.
fn head_comment(text: &str) -> String {
    let lines = text.lines().map_while(|line| line.strip_prefix("//!"));
    let lines: Vec<&str> = lines.map(|line| line.strip_prefix(' ').unwrap_or(line)).collect();
    lines.join("\n").replace("[`", "`").replace("`]", "`").replace("super::", "").replace("crate::", "")
}
