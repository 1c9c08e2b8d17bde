//! The shapes of the pictures. The colours are those of Okabe and Ito, which colour-blind readers can tell apart.

use crate::explain::{escape, push};

pub(super) const WIDTH: f64 = 860.0;
pub(super) const INK: &str = "#1c2330";
pub(super) const DIM: &str = "#667085";
pub(super) const GRID: &str = "#d9dce3";
pub(super) const WHITE: &str = "#fff";
pub(super) const BLUE: &str = "#0072b2";
pub(super) const GREEN: &str = "#009e73";
pub(super) const ORANGE: &str = "#e69f00";
pub(super) const RED: &str = "#d55e00";
/// The average width of a character.
pub(super) const CHARACTER: f64 = 6.5;

pub(super) type Point = (f64, f64);

#[derive(Default)]
pub(super) struct Canvas(String);

impl Canvas {
    pub(super) fn title(&mut self, y: f64, text: &str) {
        self.write((12.0, y), INK, " font-weight=\"bold\"", text);
    }

    /// Text that begins at this point. It is cut at the right edge.
    pub(super) fn text(&mut self, at: Point, colour: &str, text: &str) {
        self.write(at, colour, "", &shortened(text, ((WIDTH - at.0) / CHARACTER) as usize));
    }

    /// Wraps text into at most so many lines, below the line at `y`. Returns the position of the last line.
    pub(super) fn paragraph(&mut self, mut y: f64, text: &str, max_lines: usize) -> f64 {
        let columns = ((WIDTH - 24.0) / CHARACTER) as usize;
        let mut lines = text.lines().map(str::trim).peekable();
        let mut rest = "";
        for left in (0..max_lines).rev() {
            let Some(line) = Some(rest).filter(|rest| !rest.is_empty()).or_else(|| lines.next()) else { break };
            let blank = line.char_indices().nth(columns).and_then(|(end, _)| line[..end].rfind(' '));
            let (shown, behind) = line.split_at(blank.unwrap_or(line.len()));
            rest = behind.trim_start();
            let is_cut = left == 0 && (!rest.is_empty() || lines.peek().is_some());
            y += 16.0;
            self.text((12.0, y), INK, &format!("{shown}{}", if is_cut { " …" } else { "" }));
        }
        y
    }

    pub(super) fn centred(&mut self, at: Point, colour: &str, text: &str) {
        self.write(at, colour, " text-anchor=\"middle\"", text);
    }

    pub(super) fn ending(&mut self, at: Point, colour: &str, text: &str) {
        self.write(at, colour, " text-anchor=\"end\"", text);
    }

    pub(super) fn rectangle(&mut self, (x, y): Point, (width, height): Point, fill: &str) {
        let size = format!("width=\"{width:.1}\" height=\"{height:.1}\"");
        push(&mut self.0, format_args!("<rect x=\"{x:.1}\" y=\"{y:.1}\" {size} fill=\"{fill}\"/>\n"));
    }

    pub(super) fn circle(&mut self, (x, y): Point, radius: f64, fill: &str, stroke: &str) {
        let paint = format!("fill=\"{fill}\" stroke=\"{stroke}\"");
        push(&mut self.0, format_args!("<circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"{radius}\" {paint}/>\n"));
    }

    pub(super) fn line(&mut self, points: &[Point], colour: &str) {
        let points: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        let paint = format!("fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.4\"");
        push(&mut self.0, format_args!("<polyline points=\"{}\" {paint}/>\n", points.join(" ")));
    }

    pub(super) fn arrow(&mut self, from: Point, to: Point, colour: &str) {
        let back = towards(to, from, 8.0);
        let side = ((back.1 - to.1) * 0.4, (to.0 - back.0) * 0.4);
        self.line(&[from, to], colour);
        self.line(&[(back.0 + side.0, back.1 + side.1), to, (back.0 - side.0, back.1 - side.1)], colour);
    }

    pub(super) fn cross(&mut self, (x, y): Point, colour: &str) {
        self.line(&[(x - 4.0, y - 4.0), (x + 4.0, y + 4.0), (x, y), (x + 4.0, y - 4.0), (x - 4.0, y + 4.0)], colour);
    }

    pub(super) fn legend(&mut self, y: f64, entries: &[(&str, &str)]) {
        let mut x = 12.0;
        for (colour, meaning) in entries {
            self.rectangle((x, y - 9.0), (10.0, 10.0), colour);
            self.text((x + 14.0, y), DIM, meaning);
            x += 30.0 + meaning.len() as f64 * CHARACTER;
        }
    }

    pub(super) fn finish(self, title: &str, height: f64) -> String {
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" width=\"{WIDTH}\" \
             height=\"{height}\" role=\"img\" font-family=\"Helvetica, Arial, sans-serif\" font-size=\"12\">\n\
             <title>{}</title>\n<rect width=\"100%\" height=\"100%\" fill=\"{WHITE}\"/>\n{}</svg>\n",
            escape(title),
            self.0
        )
    }

    fn write(&mut self, (x, y): Point, colour: &str, more: &str, text: &str) {
        let text = escape(text);
        push(&mut self.0, format_args!("<text x=\"{x:.1}\" y=\"{y:.1}\" fill=\"{colour}\"{more}>{text}</text>\n"));
    }
}

/// The point at this distance from `from`, on the way to `to`.
pub(super) fn towards(from: Point, to: Point, distance: f64) -> Point {
    let share = distance / (to.0 - from.0).hypot(to.1 - from.1).max(1.0);
    (from.0 + (to.0 - from.0) * share, from.1 + (to.1 - from.1) * share)
}

/// A round distance between the marks of an axis that ends at `most`, for at most `marks` of them.
pub(super) fn mark_step(most: u64, marks: u64) -> u64 {
    let mut steps = (0..18).flat_map(|power| [1, 2, 5].map(|digit| digit * 10u64.pow(power)));
    steps.find(|step| most.div_ceil(*step) <= marks).unwrap_or(most)
}

fn shortened(text: &str, most: usize) -> String {
    text.char_indices().nth(most).map_or(text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}
