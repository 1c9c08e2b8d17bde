//! What the plots have in common.

use std::fmt::Write;

/// Of server A and server B. People who are colour-blind can tell them apart.
pub const COLOURS: [&str; 2] = ["#d55e00", "#0072b2"];
pub const INK: &str = "#222";

/// Begins a picture with a white background, a title and a line below it.
pub fn begin((width, height): (f64, f64), title: &str, subtitle: &str) -> String {
    let mut out = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}' \
         font-family='sans-serif' font-size='13'>\n<rect width='100%' height='100%' fill='white'/>\n"
    );
    text(&mut out, (16.0, 26.0), INK, "font-size='16' font-weight='bold'", title);
    text(&mut out, (16.0, 46.0), INK, "", subtitle);
    out
}

pub fn text(out: &mut String, (x, y): (f64, f64), colour: &str, attributes: &str, words: &str) {
    let words = words.replace('&', "&amp;").replace('<', "&lt;");
    let _ = writeln!(out, "<text x='{x:.1}' y='{y:.1}' fill='{colour}' {attributes}>{words}</text>");
}
