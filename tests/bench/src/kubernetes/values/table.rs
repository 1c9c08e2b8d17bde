//! Prints the figures as Markdown: a line for each shape and row, and at the end all ratios in one table.

use super::Plan;
use crate::report::{cells_of, columns_of, decimal, print_head};

/// One row of one shape.
pub struct ShapeLine {
    pub shape: &'static str,
    pub row: &'static str,
    pub unit: &'static str,
    /// For each server.
    pub figures: Vec<f64>,
    /// The highest acceptable ratio of the last server to the first. NaN if there is none.
    pub goal: f64,
}

impl ShapeLine {
    pub fn print(&self) {
        let ShapeLine { shape, row, unit, .. } = self;
        println!("| {shape} | {row}, {unit} | {} | {} |", cells_of(&self.figures), decimal(self.goal));
    }

    fn is_missed(&self) -> bool {
        self.figures[self.figures.len() - 1] / self.figures[0] > self.goal
    }

    /// The last server's ratio to the first, and in brackets that of the servers between them.
    fn cell(&self) -> String {
        let mut ratios = Vec::from_iter(self.figures.iter().map(|figure| decimal(figure / self.figures[0])));
        let last = ratios.pop().unwrap_or_default();
        let others = String::from_iter(ratios.iter().skip(1).map(|ratio| format!(" ({ratio})")));
        if self.is_missed() { format!("**{last}**{others}") } else { format!("{last}{others}") }
    }
}

pub fn print_heading(plan: &Plan) {
    print_head(&format!("shape | row | {} | goal", columns_of(&plan.sides)));
}

/// `shapes` has the lines of each shape.
pub fn print_summary(plan: &Plan, shapes: &[Vec<ShapeLine>]) {
    let missed = shapes.iter().flatten().filter(|line| line.is_missed()).count();
    println!("\nRatios to {}. {missed} are above their goal, and bold.\n", plan.sides[0].name);
    print_head(&format!("row | {}", Vec::from_iter(shapes.iter().map(|lines| lines[0].shape)).join(" | ")));
    for (nth, row) in plan.rows.iter().enumerate() {
        println!("| `{row}` | {} |", Vec::from_iter(shapes.iter().map(|lines| lines[nth].cell())).join(" | "));
    }
}
