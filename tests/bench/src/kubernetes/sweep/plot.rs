//! Draws the sweeps: a row of panels for each disk, and a column for each figure. All axes are logarithmic.

use super::{Plan, Point, Sweep};
use crate::svg::{self, COLOURS, INK, text};
use std::fmt::Write;

const TOP: f64 = 80.0;
const COLUMN_WIDTH: f64 = 310.0;
const ROW_HEIGHT: f64 = 260.0;
const PANEL_WIDTH: f64 = 230.0;
const PANEL_HEIGHT: f64 = 160.0;

type Figure = fn(&Point) -> f64;

const FIGURES: [(&str, Figure); 3] = [
    ("p50, ms", |point| point.p50_ms),
    ("p99.9, ms", |point| point.p999_ms),
    ("CPU for a request, µs", |point| point.cpu_us),
];

pub fn svg(plan: &Plan, sweeps: &[Sweep]) -> String {
    let size = (16.0 + 3.0 * COLUMN_WIDTH, TOP - 10.0 + ROW_HEIGHT * sweeps.len() as f64);
    let title = format!("{} beside {} at equal load: lower is better", plan.sides[1].name, plan.sides[0].name);
    let mut out = svg::begin(size, &title, "An open loop of Kubernetes' requests; three members on one machine.");
    for (at, side) in plan.sides.iter().enumerate() {
        let place = (size.0 - 30.0, 26.0 + 20.0 * at as f64);
        text(&mut out, place, COLOURS[at], "text-anchor='end' font-weight='bold'", &side.name);
    }
    for (row, sweep) in sweeps.iter().enumerate() {
        let top = TOP + ROW_HEIGHT * row as f64;
        text(&mut out, (16.0, top), INK, "font-weight='bold'", &sweep.title);
        for (column, (name, figure)) in FIGURES.into_iter().enumerate() {
            let left = 64.0 + COLUMN_WIDTH * column as f64;
            text(&mut out, (left, top + 22.0), INK, "", name);
            panel(&mut out, (left, top + 34.0 + PANEL_HEIGHT), &plan.rates, sweep, figure);
        }
    }
    out + "</svg>\n"
}

fn panel(out: &mut String, (left, bottom): (f64, f64), rates: &[usize], sweep: &Sweep, figure: Figure) {
    let decades = || sweep.curves.iter().flatten().map(|point| figure(point).max(1e-3).log10().floor() as i32);
    let (low, high) = (decades().min().unwrap_or(0), decades().max().unwrap_or(0) + 1);
    let octaves = |rate: usize| (rate as f64 / rates[0] as f64).log2();
    let x = |rate| left + PANEL_WIDTH * octaves(rate) / octaves(rates[rates.len() - 1]).max(1.0);
    let y = |value: f64| bottom - PANEL_HEIGHT * (value.log10() - f64::from(low)) / f64::from(high - low);
    for value in (low..=high).map(|decade| 10f64.powi(decade)) {
        let _ = writeln!(out, "<path d='M{left} {:.1}h{PANEL_WIDTH}' stroke='#ddd'/>", y(value));
        text(out, (left - 8.0, y(value) + 4.0), INK, "text-anchor='end' font-size='11'", &value.to_string());
    }
    for &rate in rates {
        text(out, (x(rate), bottom + 16.0), INK, "text-anchor='middle' font-size='11'", &rate.to_string());
    }
    text(out, (left + PANEL_WIDTH / 2.0, bottom + 34.0), INK, "text-anchor='middle'", "requests/s");
    for (curve, colour) in sweep.curves.iter().zip(COLOURS) {
        let mut line = String::new();
        for (x, y) in curve.iter().map(|point| (x(point.rate), y(figure(point)))) {
            let _ = write!(line, "{x:.1},{y:.1} ");
            let _ = writeln!(out, "<circle cx='{x:.1}' cy='{y:.1}' r='3' fill='{colour}'/>");
        }
        let _ = writeln!(out, "<polyline points='{line}' fill='none' stroke='{colour}' stroke-width='2'/>");
    }
}
