//! The format `--write-out=table`: a box with centred upper-case headers and right-aligned cells, as in etcdctl.
//!
//! A column is as wide as its widest cell, and a row is as high as its cell with the most lines.

use std::fmt::Write;

/// The text that replaces a tab in a cell.
const TAB: &str = "    ";

/// Draws `rows` under the headers `head`.
pub(super) fn draw(head: &[&str], rows: &[Vec<String>]) -> String {
    let head: Vec<Vec<String>> = head.iter().map(|title| vec![title.to_uppercase()]).collect();
    let rows: Vec<Vec<Vec<String>>> = rows.iter().map(|row| row.iter().map(|cell| lines(cell)).collect()).collect();
    let width = |column: usize| {
        let cells = rows.iter().chain([&head]).map(|row| &row[column]);
        cells.flatten().map(|line| columns(line)).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    let mut out = String::new();
    let rule = |out: &mut String, [left, between, right]: [char; 3]| {
        let parts: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        writeln!(out, "{left}{}{right}", parts.join(&between.to_string())).expect("a string takes everything");
    };
    rule(&mut out, ['┌', '┬', '┐']);
    line(&mut out, &head, &widths, 0, |gap| gap / 2);
    if !rows.is_empty() {
        rule(&mut out, ['├', '┼', '┤']);
    }
    for row in &rows {
        let height = row.iter().map(Vec::len).max().unwrap_or(0);
        (0..height).for_each(|at| line(&mut out, row, &widths, at, |gap| gap));
    }
    rule(&mut out, ['└', '┴', '┘']);
    out
}

/// Draws line `at` of a row, whose cells can have several lines. For each cell, `left` receives the number of
/// padding columns, and returns how many of them go before the text.
fn line(out: &mut String, row: &[Vec<String>], widths: &[usize], at: usize, left: impl Fn(usize) -> usize) {
    for (cell, width) in row.iter().zip(widths) {
        let text = cell.get(at).map_or("", String::as_str);
        let gap = width - columns(text);
        let before = left(gap);
        write!(out, "│ {}{text}{} ", " ".repeat(before), " ".repeat(gap - before)).expect("a string takes everything");
    }
    out.push_str("│\n");
}

fn lines(cell: &str) -> Vec<String> {
    cell.trim_end_matches('\n').split('\n').map(|line| line.trim().replace('\t', TAB)).collect()
}

/// The number of columns that a text takes in a terminal.
pub(crate) fn columns(text: &str) -> usize {
    text.chars().map(|c| if is_wide(c) { 2 } else { 1 }).sum()
}

/// Whether a character takes two columns in a terminal, as East Asian wide characters do.
fn is_wide(c: char) -> bool {
    matches!(c as u32, 0x1100..=0x115f | 0x2e80..=0xa4cf | 0xac00..=0xd7a3 | 0xf900..=0xfaff | 0xfe30..=0xfe6f
        | 0xff00..=0xff60 | 0xffe0..=0xffe6 | 0x1f300..=0x1faff | 0x20000..=0x3fffd)
}
