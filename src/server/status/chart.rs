//! A line chart of latencies. Its lines are SVG, which is stretched to the width of the page. Its labels are HTML, so
//! that they stay readable on a phone.

use super::html::Html;
use super::latencies::POINTS;
use super::report::COVERED_MS;

/// The size of the drawing in its own units.
const WIDTH: f64 = 600.0;
const HEIGHT: f64 = 100.0;
/// The age up to which the newest value is shown as the present one.
const PRESENT_MS: u64 = 30_000;

/// Age, median and 99th percentile in milliseconds.
pub(super) type Point = (u64, Option<f64>, Option<f64>);

/// The latencies of one kind of work.
pub(super) struct Chart {
    pub title: &'static str,
    /// The oldest is the first.
    pub points: Vec<Point>,
    /// Smaller latencies are not told apart.
    pub resolution_ms: f64,
    /// The scale has at least this value, so that a quick disk has a flat line.
    pub least_scale_ms: f64,
}

impl Chart {
    pub(super) fn draw(&self, html: &mut Html) {
        let values = self.points.iter().flat_map(|(_, p50, p99)| [*p50, *p99]).flatten();
        let scale_ms = round_up(values.fold(self.least_scale_ms, f64::max));
        html.raw("<figure><figcaption><b>").text(self.title).raw("</b> ");
        let present = self.points.iter().rev().find(|(age_ms, p50, _)| *age_ms <= PRESENT_MS && p50.is_some());
        match present {
            Some((_, Some(p50), Some(p99))) => {
                html.raw("<span class=\"key p50\">median ").text(self.shown(*p50));
                html.raw("</span> <span class=\"key p99\">99 % within ").text(self.shown(*p99)).raw("</span>")
            }
            _ => html.raw("<span class=\"dim\">nothing to measure now</span>"),
        };
        html.raw("</figcaption><div class=\"plot\"><div class=\"scale\"><span>").text(ms(scale_ms));
        html.raw("</span><span>").text(ms(scale_ms / 2.0)).raw("</span><span>0</span></div>");
        html.raw("<svg viewBox=\"0 0 600 100\" preserveAspectRatio=\"none\" aria-hidden=\"true\">");
        html.raw("<path class=\"grid\" d=\"M0 0H600M0 50H600M0 100H600\"/>");
        html.raw("<path class=\"p99\" d=\"").text(self.line(scale_ms, |(_, _, p99)| *p99)).raw("\"/>");
        html.raw("<path class=\"p50\" d=\"").text(self.line(scale_ms, |(_, p50, _)| *p50)).raw("\"/></svg></div>");
        html.raw("<div class=\"ages\"><span>10 min ago</span><span>now</span></div></figure>");
    }

    /// The path through these values. It has gaps where there was nothing to measure.
    fn line(&self, scale_ms: f64, value: impl Fn(&Point) -> Option<f64>) -> String {
        let mut path = String::new();
        let runs = self.points.split(|point| value(point).is_none());
        for run in runs {
            for (at, point) in run.iter().enumerate() {
                let x = WIDTH - point.0.min(COVERED_MS) as f64 / COVERED_MS as f64 * WIDTH;
                let y = HEIGHT - value(point).unwrap_or_default() / scale_ms * HEIGHT;
                path += &format!("{}{x:.1} {y:.1}", if at == 0 { 'M' } else { 'L' });
            }
            if run.len() == 1 {
                // A single point has no line, so it gets the length of its interval.
                path += &format!("h-{:.1}", WIDTH / POINTS as f64);
            }
        }
        path
    }

    fn shown(&self, value_ms: f64) -> String {
        if value_ms <= self.resolution_ms { format!("{} or less", ms(self.resolution_ms)) } else { ms(value_ms) }
    }
}

/// The next number of the series 1, 2, 5, 10, 20…
fn round_up(value: f64) -> f64 {
    let magnitude = 10f64.powf(value.log10().floor());
    let steps = [1.0, 2.0, 5.0, 10.0].into_iter().map(|step| step * magnitude);
    steps.into_iter().find(|step| *step >= value * 0.999).unwrap_or(value)
}

pub(super) fn ms(value: f64) -> String {
    match value {
        1_000.0.. => format!("{} s", short(value / 1_000.0)),
        _ => format!("{} ms", short(value)),
    }
}

fn short(value: f64) -> String {
    match value {
        10.0.. => format!("{value:.0}"),
        1.0.. => format!("{value:.1}").trim_end_matches(".0").to_owned(),
        _ => format!("{value:.2}").trim_end_matches('0').trim_end_matches('.').to_owned(),
    }
}
