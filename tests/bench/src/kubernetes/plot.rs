//! Draws the README's chart: CPU, bytes and memory of three members, quiet and under load.

use crate::report::whole;
use crate::streams::Line;
use crate::svg::{self, COLOURS, INK, text};
use std::fmt::Write;

const COLUMN_WIDTH: f64 = 420.0;
const NAME_WIDTH: f64 = 80.0;
const BAR_WIDTH: f64 = 230.0;
const ROW_HEIGHT: f64 = 72.0;
const TOP: f64 = 80.0;

/// A figure of the benchmark, with its title and its unit in the chart.
type Row = (&'static str, &'static str, &'static str);

/// Each column has a scenario and a title.
const COLUMNS: [(&str, &str, [Row; 3]); 2] = [
    (
        "quiet-3",
        "Quiet: 10 writes and 10 reads a second",
        [
            ("CPU, ms/s", "CPU time", "ms/s"),
            ("written to the device by all programs, KB/s", "Written to the device", "KB/s"),
            ("RSS, MiB", "Resident memory", "MiB"),
        ],
    ),
    (
        "costs-3",
        "Busy: 100 writers update pods of 2.5 KB",
        [
            ("CPU for an update with its events, µs", "CPU time for an update", "µs"),
            ("written to disk for an update, KB", "Written to disk for an update", "KB"),
            ("highest RSS so far, MiB", "Peak resident memory, with mapped files", "MiB"),
        ],
    ),
];

pub fn svg(servers: [&str; 2], lines: &[Line]) -> Result<String, String> {
    let size = (2.0 * COLUMN_WIDTH, TOP + 3.0 * ROW_HEIGHT + 20.0);
    let title = format!("{} beside {}: shorter bars are better", servers[1], servers[0]);
    let mut out = svg::begin(size, &title, "The requests of Kubernetes; the total of three members on one machine.");
    for (column, (scenario, title, rows)) in COLUMNS.into_iter().enumerate() {
        let left = 16.0 + COLUMN_WIDTH * column as f64;
        text(&mut out, (left, TOP), INK, "font-weight='bold'", title);
        for (row, (what, title, unit)) in rows.into_iter().enumerate() {
            let line = lines.iter().find(|line| line.scenario == scenario && line.what == what);
            let line = line.ok_or_else(|| format!("--plot needs the figures of {scenario}"))?;
            let top = TOP + 26.0 + ROW_HEIGHT * row as f64;
            text(&mut out, (left, top), INK, "", title);
            for (side, value) in [line.a, line.b].into_iter().enumerate() {
                let (x, y, colour) = (left + NAME_WIDTH, top + 7.0 + 20.0 * side as f64, COLOURS[side]);
                let width = BAR_WIDTH * value / line.a.max(line.b);
                text(&mut out, (left, y + 13.0), colour, "", servers[side]);
                let _ = writeln!(out, "<rect x='{x}' y='{y}' width='{width:.1}' height='16' fill='{colour}'/>");
                text(&mut out, (x + width + 6.0, y + 13.0), INK, "", &format!("{} {unit}", whole(value)));
            }
        }
    }
    Ok(out + "</svg>\n")
}
