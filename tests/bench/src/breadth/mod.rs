//! Times every feature through every interface, beside etcd, on a store and on one of ten times its size.
//!
//! A row's figure is CPU time: that of the member, or of the proxy or the command that the row names. Both members run
//! all the time, and take turns in each row. The member has no peers, and syncs its log.

mod commands;
mod grpc;
mod http;
mod site;
mod watches;

use std::path::PathBuf;

use self::site::{Input, Site};
use crate::args::Args;
use crate::compare::sides;
use crate::report::{median, print_head};
use crate::usage;

/// The CPU seconds of a row.
type Cost = Result<f64, String>;
/// Begins with its interface. Each row can run again.
type Row = (&'static str, fn(&mut Site) -> Cost);

/// Ten times the input may cost so many times as much.
const MOST_GROWTH: f64 = 12.0;

/// The costs of A and B, for each of the two sizes.
struct Line(&'static str, [[f64; 2]; 2]);

impl Line {
    fn ratios(&self) -> [f64; 2] {
        self.1.map(|[a, b]| b / a)
    }

    fn worst(&self) -> f64 {
        self.ratios().into_iter().fold(0.0, f64::max)
    }

    fn growth(&self) -> f64 {
        self.1[1][1] / self.1[0][1]
    }
}

pub fn main(mut args: Args) -> Result<bool, String> {
    let sides = sides(&mut args)?;
    let with_v2 = args.value("--v2", PathBuf::from("/usr/bin/etcd"))?;
    let (rounds, only): (usize, Vec<String>) = (args.value("--rounds", 3)?, args.list("--only", "")?);
    let (keys, value_bytes) = (args.value("--keys", 20_000)?, args.value("--value-size", 200)?);
    let (seed, dir) = (args.value("--seed", 1)?, args.value("--dir", PathBuf::from("target/bench"))?);
    args.finish()?;
    let [a, b] = [&sides[0].program, &sides[1].program];
    // Upkeep comes last, because it removes the history.
    let v3 = [grpc::READS, watches::ROWS, http::ROWS, commands::ROWS, grpc::WRITES, grpc::UPKEEP].concat();
    let mut lines: Vec<Line> = Vec::new();
    for (rows, programs, is_v2) in [(&v3[..], [a, b], false), (http::V2, [&with_v2, b], true)] {
        let rows = Vec::from_iter(rows.iter().filter(|(name, _)| only.iter().any(|part| name.contains(part))));
        let first = lines.len();
        lines.extend(rows.iter().map(|(name, _)| Line(name, [[0.0; 2]; 2])));
        for (size, keys) in [keys, 10 * keys].into_iter().enumerate().filter(|_| !rows.is_empty()) {
            usage::progress(&format!("writing {keys} keys"));
            let input = Input { keys, value_bytes, seed, is_v2 };
            let open = |nth: usize| Site::open(programs[nth], nth == 0, dir.join(format!("breadth-{nth}")), input);
            let mut sites = [open(0)?, open(1)?];
            for ((name, run), line) in rows.iter().zip(&mut lines[first..]) {
                usage::progress(&format!("{name}, with {keys} keys"));
                let mut costs = [Vec::new(), Vec::new()];
                for nth in (0..2 * rounds).map(|turn| turn % 2) {
                    let failed = |why| format!("{name}, at {}: {why}", programs[nth].display());
                    costs[nth].push(run(&mut sites[nth]).map_err(failed)?);
                }
                line.1[size] = costs.map(|costs| median(&costs));
            }
        }
    }
    usage::progress("");
    if lines.is_empty() {
        return Err(format!("--only {}: no row has that in its name", only.join(",")));
    }
    print(&mut lines, keys);
    Ok(true)
}

fn print(lines: &mut [Line], keys: usize) {
    lines.sort_by(|a, b| b.worst().total_cmp(&a.worst()));
    print_head(&format!("work | CPU ms, {keys} keys | ratio | CPU ms, {} keys | ratio | B's growth", 10 * keys));
    for line in &*lines {
        let [small, large] = line.1.map(|[a, b]| format!("{:.1} / {:.1} | {:.2}", a * 1e3, b * 1e3, b / a));
        println!("| {} | {small} | {large} | {:.1} |", line.0, line.growth());
    }
    let above = |limit: f64| lines.iter().flat_map(Line::ratios).filter(|ratio| *ratio > limit).count();
    let steep = lines.iter().filter(|line| line.growth() > MOST_GROWTH).count();
    println!("\nOf {} ratios, {} are above 0.5, and {} above 1.", 2 * lines.len(), above(0.5), above(1.0));
    println!("In {steep} rows, ten times the input costs more than {MOST_GROWTH} times as much.");
}
