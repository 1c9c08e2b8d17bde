//! What real objects cost: the CPU time of reads, writes and upkeep for each shape, the file, and memory.
//!
//! Each server has one member without TLS, and with a warm page cache. All members run at once, and take turns in each
//! row. The members of a shape are filled once, and each row continues with what the rows before it have left.

mod member;
mod table;

use self::member::FilledMember;
use self::table::ShapeLine;
use super::objects::{self, ObjectShape, Objects};
use crate::args::Args;
use crate::compare::{Side, servers};
use crate::report::median;
use crate::usage;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Each has 30 to 45 MB, except for the short routes, whose writes would take too long.
const WORKLOADS: [Workload; 7] = [
    Workload { name: "pods", shape: objects::PODS, count: 6_000, list_goal: 0.5 },
    Workload { name: "nodes", shape: objects::NODES, count: 4_000, list_goal: 0.5 },
    Workload { name: "custom", shape: objects::CUSTOM_RESOURCES, count: 6_000, list_goal: 0.5 },
    Workload { name: "crds", shape: objects::DEFINITIONS, count: 200, list_goal: 0.6 },
    Workload { name: "helm", shape: objects::HELM_RELEASES, count: 1_000, list_goal: 0.6 },
    Workload { name: "encrypted", shape: objects::ENCRYPTED_PODS, count: 6_000, list_goal: 0.5 },
    Workload { name: "routes", shape: objects::ROUTES, count: 20_000, list_goal: 0.5 },
];

/// In the order in which they run.
const ROWS: [Row; 15] = [
    Row { name: "create", unit: "ms", goal: Goal::None, kind: Kind::Write, run: FilledMember::put_all },
    Row { name: "file", unit: "MB", goal: Goal::Share(1.0 / 3.0), kind: Kind::Read, run: FilledMember::file_mb },
    Row::cpu("get", Goal::None, FilledMember::get),
    Row::cpu("pages", Goal::OfLists, FilledMember::list_in_pages),
    Row::cpu("stream", Goal::OfLists, FilledMember::list_as_stream),
    Row::cpu("one-answer", Goal::Share(0.6), FilledMember::list_at_once),
    Row::cpu("hash", Goal::Share(0.5), FilledMember::hash),
    Row::cpu("save", Goal::Share(0.8), FilledMember::save),
    Row::cpu("restore", Goal::Share(1.3), FilledMember::restore),
    Row { name: "update", unit: "ms", goal: Goal::None, kind: Kind::Write, run: FilledMember::update },
    Row::cpu("resume", Goal::OfLists, FilledMember::resume_watch),
    Row { name: "memory", unit: "MiB", goal: Goal::None, kind: Kind::Read, run: FilledMember::highest_mib },
    Row::cpu("join", Goal::Share(0.8), FilledMember::join),
    Row::cpu("defrag", Goal::Share(0.8), FilledMember::defragment),
    Row::cpu("defrag-offline", Goal::Share(0.8), FilledMember::defragment_offline),
];
/// Ten times the objects may cost so many times as much.
const MAX_GROWTH: f64 = 12.0;

struct Workload {
    name: &'static str,
    shape: ObjectShape,
    count: usize,
    list_goal: f64,
}

struct Row {
    name: &'static str,
    unit: &'static str,
    goal: Goal,
    kind: Kind,
    run: fn(&mut FilledMember) -> Result<f64, String>,
}

/// The highest acceptable ratio to etcd.
enum Goal {
    None,
    Share(f64),
    /// That of the workload.
    OfLists,
}

#[derive(PartialEq, Eq)]
enum Kind {
    /// Runs once in each round.
    Read,
    /// Runs exactly once, whether or not it is chosen, because later rows need its revisions.
    Write,
}

struct Plan {
    sides: Vec<Side>,
    /// The share of a workload's objects that a server gets.
    percent: usize,
    /// The second of two servers gets ten times as many.
    is_tenfold: bool,
    rows: Vec<&'static str>,
    rounds: usize,
    seed: u64,
    dir: PathBuf,
}

pub fn main(mut args: Args) -> Result<bool, String> {
    let (mut sides, is_tenfold) = (servers(&mut args)?, args.flag("--tenfold"));
    let (percent, rounds, seed) = (args.value("--percent", 100)?, args.value("--rounds", 1)?, args.value("--seed", 1)?);
    let (only, dump) = (args.list::<String>("--only", "")?, args.optional::<PathBuf>("--dump")?);
    let dir = args.value("--dir", PathBuf::from("target/bench"))?.join(format!("values-{}", std::process::id()));
    args.finish()?;
    if percent == 0 || rounds == 0 {
        return Err("--percent and --rounds must be at least 1".to_owned());
    }
    let (shapes, rows) = (WORKLOADS.map(|workload| workload.name), ROWS.map(|row| row.name));
    let known = [&shapes[..], &rows].concat();
    if let Some(unknown) = only.iter().find(|name| !name.is_empty() && !known.contains(&name.as_str())) {
        return Err(format!("--only {unknown}: there are {}", known.join(",")));
    }
    let shapes = chosen(&shapes, &only);
    let workloads = Vec::from_iter(WORKLOADS.iter().filter(|workload| shapes.contains(&workload.name)));
    if let Some(path) = dump {
        return write_objects(&path, &workloads, percent, seed).map(|()| true);
    }
    if is_tenfold {
        let last = sides.remove(sides.len() - 1);
        sides = [percent, 10 * percent].map(|percent| Side { name: format!("{percent} %"), ..last.clone() }).into();
    }
    let plan = Plan { sides, percent, is_tenfold, rows: chosen(&rows, &only), rounds, seed, dir };
    table::print_heading(&plan);
    let lines: Result<Vec<_>, _> = workloads.iter().map(|workload| measure(&plan, workload)).collect();
    let _ = std::fs::remove_dir_all(&plan.dir);
    table::print_summary(&plan, &lines?);
    Ok(true)
}

impl Row {
    const fn cpu(name: &'static str, goal: Goal, run: fn(&mut FilledMember) -> Result<f64, String>) -> Row {
        Row { name, unit: "ms", goal, kind: Kind::Read, run }
    }
}

impl Workload {
    fn count_at(&self, percent: usize) -> usize {
        (self.count * percent).div_ceil(100)
    }
}

/// Those that `only` names, or all if it names none.
fn chosen(all: &[&'static str], only: &[String]) -> Vec<&'static str> {
    let named = Vec::from_iter(all.iter().copied().filter(|name| only.iter().any(|wanted| wanted == name)));
    if named.is_empty() { all.to_vec() } else { named }
}

/// Prints each line when it is known.
fn measure(plan: &Plan, workload: &Workload) -> Result<Vec<ShapeLine>, String> {
    let (objects, mut members, mut lines) = (Objects::seeded(workload.shape, plan.seed), Vec::new(), Vec::new());
    for (nth, side) in plan.sides.iter().enumerate() {
        let count = workload.count_at(plan.percent) * if plan.is_tenfold && nth == 1 { 10 } else { 1 };
        members.push(FilledMember::start(side, &plan.dir.join(nth.to_string()), &objects, count)?);
    }
    let is_chosen = |row: &Row| plan.rows.contains(&row.name);
    let needed = ROWS.iter().rposition(is_chosen).map_or(0, |last| last + 1);
    for row in ROWS[..needed].iter().filter(|row| row.kind == Kind::Write || is_chosen(row)) {
        usage::progress(&format!("{}: {}", workload.name, row.name));
        let mut figures = vec![Vec::new(); members.len()];
        for _ in 0..if row.kind == Kind::Write { 1 } else { plan.rounds } {
            for ((member, figures), side) in members.iter_mut().zip(&mut figures).zip(&plan.sides) {
                let failed = |why| format!("{}, {}, at {}: {why}", workload.name, row.name, side.name);
                figures.push((row.run)(member).map_err(failed)?);
            }
        }
        usage::progress("");
        let goal = match row.goal {
            _ if plan.is_tenfold => MAX_GROWTH,
            Goal::None => f64::NAN,
            Goal::Share(share) => share,
            Goal::OfLists => workload.list_goal,
        };
        if is_chosen(row) {
            let figures = figures.iter().map(|rounds| median(rounds)).collect();
            let line = ShapeLine { shape: workload.name, row: row.name, unit: row.unit, figures, goal };
            line.print();
            lines.push(line);
        }
    }
    Ok(lines)
}

fn write_objects(path: &Path, workloads: &[&Workload], percent: usize, seed: u64) -> Result<(), String> {
    let mut text = String::new();
    for workload in workloads {
        let objects = Objects::seeded(workload.shape, seed);
        for number in 0..workload.count_at(percent) {
            let pair = [objects.key(number), objects.value(number, Instant::now())];
            let [key, value] = pair.map(|bytes| BASE64_STANDARD.encode(bytes));
            text += &format!("{}\n", json!({"key": key, "value": value}));
        }
    }
    std::fs::write(path, text).map_err(|why| format!("write {}: {why}", path.display()))
}
