//! The plot of a sweep: the longest gaps of many runs, for each value of one setting.

use super::canvas::{BLUE, Canvas, DIM, GRID, INK, WIDTH, mark_step};
use crate::figures::percentile;

const BOX: &str = "#cfe8f7";

pub struct Column {
    pub value: String,
    /// Sorted.
    pub gaps_us: Vec<u64>,
}

pub fn plot(setting: &str, columns: &[Column]) -> String {
    let (title, mut canvas) = (format!("The longest gap, by {setting}"), Canvas::default());
    canvas.title(20.0, &title);
    let most_us = columns.iter().filter_map(|column| column.gaps_us.last().copied()).max().unwrap_or(0).max(1);
    let step_us = mark_step(most_us, 6);
    let most_us = most_us.next_multiple_of(step_us);
    let y = |us: u64| 300.0 - 260.0 * us as f64 / most_us as f64;
    for us in (0..=most_us).step_by(step_us as usize) {
        canvas.line(&[(80.0, y(us)), (WIDTH - 20.0, y(us))], GRID);
        canvas.ending((74.0, y(us) + 4.0), DIM, &format!("{} s", us as f64 / 1e6));
    }
    for (nth, column) in columns.iter().enumerate() {
        let x = 80.0 + (nth as f64 + 0.5) * (WIDTH - 100.0) / columns.len() as f64;
        let [least, low, median, high, most] = [0, 25, 50, 75, 100].map(|at| y(percentile(&column.gaps_us, at)));
        canvas.line(&[(x, least), (x, most)], INK);
        canvas.rectangle((x - 12.0, high), (24.0, low - high), BOX);
        canvas.rectangle((x - 14.0, median - 1.5), (28.0, 3.0), BLUE);
        canvas.centred((x, 318.0), INK, &column.value);
    }
    canvas.legend(344.0, &[(BLUE, "median"), (BOX, "middle half of the runs"), (INK, "all runs")]);
    canvas.finish(&title, 356.0)
}
