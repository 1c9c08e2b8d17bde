//! Times every feature through every interface, beside etcd, on a store and on one of ten times its size.
//!
//! A row's figure is CPU time: that of the member, or of the proxy or the command that the row names. The members run
//! all the time, and take turns in each row. The member has no peers, and syncs its log.

mod commands;
mod grpc;
mod http;
mod site;
mod watches;

use std::path::PathBuf;

use self::site::{Input, Site};
use crate::args::Args;
use crate::compare::{Side, servers};
use crate::report::{median, print_head};
use crate::usage;

/// The CPU seconds of a row.
type Cost = Result<f64, String>;
/// Begins with its interface. Each row can run again.
type Row = (&'static str, fn(&mut Site) -> Cost);

/// Ten times the input may cost so many times as much.
const MOST_GROWTH: f64 = 12.0;

/// The costs of each server, for each of the two sizes. Ratios are those of the last server to the first.
struct Line(&'static str, [Vec<f64>; 2]);

impl Line {
    fn of_last(&self, size: usize) -> f64 {
        self.1[size].last().copied().unwrap_or(f64::NAN)
    }

    fn ratios(&self) -> [f64; 2] {
        [0, 1].map(|size| self.of_last(size) / self.1[size][0])
    }

    fn worst(&self) -> f64 {
        self.ratios().into_iter().fold(0.0, f64::max)
    }

    fn growth(&self) -> f64 {
        self.of_last(1) / self.of_last(0)
    }
}

pub fn main(mut args: Args) -> Result<bool, String> {
    let sides = servers(&mut args)?;
    let with_v2 = args.value("--v2", PathBuf::from("/usr/bin/etcd"))?;
    let (rounds, only): (usize, Vec<String>) = (args.value("--rounds", 3)?, args.list("--only", "")?);
    let (keys, value_bytes) = (args.value("--keys", 20_000)?, args.value("--value-size", 200)?);
    let (seed, dir) = (args.value("--seed", 1)?, args.value("--dir", PathBuf::from("target/bench"))?);
    args.finish()?;
    let mut of_v2 = sides.clone();
    of_v2[0] = Side { name: with_v2.display().to_string(), program: with_v2, has_users: false };
    // Upkeep comes last, because it removes the history.
    let v3 = [grpc::READS, watches::ROWS, http::ROWS, commands::ROWS, grpc::WRITES, grpc::UPKEEP].concat();
    let mut lines: Vec<Line> = Vec::new();
    for (rows, sides, is_v2) in [(&v3[..], &sides, false), (http::V2, &of_v2, true)] {
        let rows = Vec::from_iter(rows.iter().filter(|(name, _)| only.iter().any(|part| name.contains(part))));
        let first = lines.len();
        lines.extend(rows.iter().map(|(name, _)| Line(name, Default::default())));
        for (size, keys) in [keys, 10 * keys].into_iter().enumerate().filter(|_| !rows.is_empty()) {
            usage::progress(&format!("writing {keys} keys"));
            let input = Input { keys, value_bytes, seed, is_v2 };
            let open = |nth: usize| Site::open(sides[nth].clone(), dir.join(format!("breadth-{nth}")), input);
            let mut sites = (0..sides.len()).map(open).collect::<Result<Vec<_>, _>>()?;
            for ((name, run), line) in rows.iter().zip(&mut lines[first..]) {
                usage::progress(&format!("{name}, with {keys} keys"));
                let mut costs = vec![Vec::new(); sides.len()];
                for nth in (0..rounds).flat_map(|_| 0..sides.len()) {
                    let failed = |why| format!("{name}, at {}: {why}", sides[nth].name);
                    costs[nth].push(run(&mut sites[nth]).map_err(failed)?);
                }
                line.1[size] = costs.iter().map(|costs| median(costs)).collect();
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
        let cell = |costs: &Vec<f64>| Vec::from_iter(costs.iter().map(|cost| format!("{:.1}", cost * 1e3))).join(" / ");
        let ([small, large], ratios) = (line.1.each_ref().map(cell), line.ratios());
        println!("| {} | {small} | {:.2} | {large} | {:.2} | {:.1} |", line.0, ratios[0], ratios[1], line.growth());
    }
    let above = |limit: f64| lines.iter().flat_map(Line::ratios).filter(|ratio| *ratio > limit).count();
    let steep = lines.iter().filter(|line| line.growth() > MOST_GROWTH).count();
    println!("\nOf {} ratios, {} are above 0.5, and {} above 1.", 2 * lines.len(), above(0.5), above(1.0));
    println!("In {steep} rows, ten times the input costs more than {MOST_GROWTH} times as much.");
}
