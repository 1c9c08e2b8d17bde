//! Plots the gap of each round as a dot on a logarithmic axis, in SVG: one strip for each fault and server.

use crate::report::{median, whole};
use crate::svg::{self, COLOURS, INK, text};
use std::fmt::Write;

const WIDTH: f64 = 860.0;
/// The edges of the area with the dots.
const LEFT: f64 = 250.0;
const RIGHT: f64 = 730.0;
const TOP: f64 = 64.0;
const STRIP_HEIGHT: f64 = 34.0;
const FAULT_HEIGHT: f64 = 3.0 * STRIP_HEIGHT + 14.0;

/// `faults` has the name of each fault, with the gaps of each contender in milliseconds.
pub fn svg(servers: [&str; 3], faults: &[(&str, [Vec<f64>; 3])]) -> String {
    let longest_ms = faults.iter().flat_map(|(_, all)| all.iter().flatten()).copied().fold(10_000.0, f64::max);
    let decades = longest_ms.log10().ceil();
    let x = |ms: f64| LEFT + (RIGHT - LEFT) * ms.max(1.0).log10() / decades;
    let bottom = TOP + FAULT_HEIGHT * faults.len() as f64;
    let height = bottom + 56.0;

    let title = "Time without a write when the leader fails";
    let mut out = svg::begin((WIDTH, height), title, "Each dot is a round. The bar is the median.");
    let bold = "font-weight='bold'";
    text(&mut out, (WIDTH - 16.0, TOP - 4.0), INK, "text-anchor='end'", "median / worst, ms");
    for decade in 0..=decades as i32 {
        let ms = 10f64.powi(decade);
        for minor in (2..10).filter(|_| decade < decades as i32) {
            line(&mut out, x(ms * f64::from(minor)), (TOP, bottom), "#f0f0f0", 1);
        }
        line(&mut out, x(ms), (TOP, bottom + 4.0), "#bbb", 1);
        let label = if ms < 1000.0 { format!("{ms} ms") } else { format!("{} s", ms / 1000.0) };
        text(&mut out, (x(ms), bottom + 19.0), INK, "text-anchor='middle'", &label);
    }
    let axis = "longest time between two acknowledged writes (logarithmic; further left is better)";
    text(&mut out, ((LEFT + RIGHT) / 2.0, bottom + 42.0), INK, "text-anchor='middle'", axis);

    for (nth, (fault, all)) in faults.iter().enumerate() {
        let top = TOP + FAULT_HEIGHT * nth as f64 + 7.0;
        text(&mut out, (16.0, top + 1.5 * STRIP_HEIGHT + 4.0), INK, bold, fault);
        for (side, gaps_ms) in all.iter().enumerate().filter(|(_, gaps)| !gaps.is_empty()) {
            let (y, colour) = (top + STRIP_HEIGHT * (side as f64 + 0.5), [COLOURS[0], "#777", COLOURS[1]][side]);
            text(&mut out, (LEFT - 10.0, y + 4.0), colour, "text-anchor='end'", servers[side]);
            for (round, gap) in gaps_ms.iter().enumerate() {
                // Multiples of the golden ratio spread the dots evenly over the height of the strip.
                let (cx, cy) = (x(*gap), y + 20.0 * ((0.5 + round as f64 * 0.618).fract() - 0.5));
                let _ = writeln!(out, "<circle cx='{cx:.1}' cy='{cy:.1}' r='3' fill='{colour}' opacity='0.6'/>");
            }
            let (middle, worst) = (median(gaps_ms), gaps_ms.iter().copied().fold(0.0, f64::max));
            line(&mut out, x(middle), (y - 14.0, y + 14.0), INK, 2);
            let figures = format!("{} / {}", whole(middle), whole(worst));
            text(&mut out, (WIDTH - 16.0, y + 4.0), colour, "text-anchor='end'", &figures);
        }
    }
    out + "</svg>\n"
}

/// Draws a vertical line.
fn line(out: &mut String, x: f64, (top, bottom): (f64, f64), colour: &str, width: u32) {
    let _ = writeln!(out, "<path d='M{x:.1} {top:.1}V{bottom:.1}' stroke='{colour}' stroke-width='{width}'/>");
}
