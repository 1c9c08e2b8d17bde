//! Prints the medians and their ratios as Markdown.

use super::rows::Row;
use super::run::{CONNECTIONS, Figures, PODS};
use super::{Cell, Plan, Results};
use crate::report::{decimal, print_head, whole};
use std::collections::BTreeSet;

type Figure = fn(&Figures) -> f64;

/// The figures whose ratios are printed.
const COMPARED: [(&str, Figure); 6] = [
    ("CPU", |figures| figures.cpu_us),
    ("wake-ups", |figures| figures.wake_ups),
    ("RSS", |figures| figures.rss_mib),
    ("p50", |figures| figures.p50_ms),
    ("event p50", |figures| figures.event_p50_ms),
    ("light p50", |figures| figures.light_p50_ms),
];

pub fn print(plan: &Plan, results: &Results) {
    println!(
        "Three members with mutual TLS (RSA), each with {CONNECTIONS} connections that have a watch, and progress \
         notifications every {:?}. A list has {PODS} pods. Figures \
         are of all members, as medians of interleaved rounds ({} of {:?}; lists take half). A round counts only if \
         every event has arrived.\n\n**The cores are imitated:** all members and the client share {} real ones. \
         Counts of wake-ups carry over to a larger machine, and times only roughly.\n",
        plan.progress,
        plan.rounds,
        plan.seconds,
        std::thread::available_parallelism().map_or(0, |cores| cores.get()),
    );
    medians(plan, results);
    let name = |cell: Cell| &plan.servers[cell.server].name;
    let fewest = plan.cores[0];
    let cells = || results.0.keys().copied();
    let by_cores = cells()
        .filter(|cell| cell.cores != fewest)
        .map(|cell| (format!("{} | {} / {fewest}", name(cell), cell.cores), cell, Cell { cores: fewest, ..cell }));
    ratios(results, "server | cores", by_cores.collect());
    let last = plan.servers.len() - 1;
    let by_server = cells().filter(|cell| cell.server != last).map(|base| {
        let cell = Cell { server: last, ..base };
        (format!("{} | {} / {}", cell.cores, name(cell), name(base)), cell, base)
    });
    ratios(results, "cores | servers", by_server.collect());
    if plan.shows_threads {
        threads(plan, results);
    }
}

fn medians(plan: &Plan, results: &Results) {
    print_head(
        "row | cores | server | CPU | wake-ups | cores used | machine idle, % | device, KB/s | RSS, MiB | threads \
         | p50 / p99, ms | event p50 | light p50 / p99",
    );
    for &cell in results.0.keys() {
        let median = |of: Figure| results.median(cell, of);
        let pair = |p50: Figure, p99: Figure| match median(p50) {
            none if none.is_nan() => "-".to_owned(),
            p50 => format!("{p50:.2} / {:.2}", median(p99)),
        };
        let columns = [
            cpu(cell.row, median(|figures| figures.cpu_us)),
            format!("{:.1}", median(|figures| figures.wake_ups)),
            decimal(median(|figures| figures.cores_used)),
            whole(median(|figures| figures.idle_percent)),
            whole(median(|figures| figures.device_kb_per_second)),
            whole(median(|figures| figures.rss_mib)),
            whole(median(|figures| figures.threads)),
            pair(|figures| figures.p50_ms, |figures| figures.p99_ms),
            decimal(median(|figures| figures.event_p50_ms)),
            pair(|figures| figures.light_p50_ms, |figures| figures.light_p99_ms),
        ];
        println!("| {} | {} |", label(plan, cell), columns.join(" | "));
    }
}

/// Each line has the text of `columns`, a cell, and the cell by which that is divided.
fn ratios(results: &Results, columns: &str, lines: Vec<(String, Cell, Cell)>) {
    if lines.is_empty() {
        return;
    }
    println!();
    print_head(&format!("row | {columns} | {}", COMPARED.map(|(name, _)| name).join(" | ")));
    for (text, cell, base) in lines {
        let ratios = COMPARED.map(|(_, of)| decimal(results.median(cell, of) / results.median(base, of)));
        println!("| {} | {text} | {} |", cell.row.name(), ratios.join(" | "));
    }
}

fn threads(plan: &Plan, results: &Results) {
    println!();
    print_head("row | cores | server | threads | CPU | % | wake-ups");
    for (&cell, rounds) in &results.0 {
        let all_us = results.median(cell, |figures| figures.cpu_us);
        for name in rounds.iter().flat_map(|figures| figures.by_thread.keys()).collect::<BTreeSet<_>>() {
            let cost = |figures: &Figures| figures.by_thread.get(name).copied().unwrap_or_default();
            let cpu_us = results.median(cell, |figures| cost(figures).cpu_us);
            let wake_ups = results.median(cell, |figures| cost(figures).wake_ups);
            let percent = 100.0 * cpu_us / all_us;
            if percent >= 0.5 {
                let cpu = cpu(cell.row, cpu_us);
                println!("| {} | {name} | {cpu} | {percent:.0} | {wake_ups:.1} |", label(plan, cell));
            }
        }
    }
}

fn label(plan: &Plan, cell: Cell) -> String {
    format!("{} | {} | {}", cell.row.name(), cell.cores, plan.servers[cell.server].name)
}

fn cpu(row: Row, cpu_us: f64) -> String {
    match row {
        Row::Idle => format!("{:.1} ms/s", cpu_us / 1e3),
        _ => format!("{} µs a {}", whole(cpu_us), row.unit()),
    }
}
