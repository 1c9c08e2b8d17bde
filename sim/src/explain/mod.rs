//! Pictures of runs, which show why a run failed.
//!
//! ```text
//! html   one self-contained page with lanes, arrows, zoom and filters     mod.rs data.rs *.js explain.css
//! text   the same for a terminal, one line per important event            text.rs
//! svg    a still picture of a time span, for documentation                svg.rs
//! output the lines that a real run's command has printed                  output.rs
//! paper  links, answers, logs and causes, for a paper or a post-mortem    paper/
//! ```
//!
//! Everything is drawn from the [`Timeline`] in the report of a finished run. The HTML page loads nothing, and runs
//! only its own script: its content security policy contains the hash of this script, and forbids all others. Keys,
//! values, errors and file names are untrusted text. They are escaped here, and the script never parses them as
//! markup.

mod data;
mod output;
pub mod paper;
mod svg;
mod text;

use std::collections::BTreeMap;

use lockstep_core::base64;
use sha2::{Digest, Sha256};
pub use svg::svg;
pub use text::text;

use crate::history::Operation;
use crate::notation::push;
use crate::report::{Report, Verdict};
use crate::timeline::{Span, Timeline};
use crate::words::print_time;
use crate::{director, figures};

const STYLE: &str = include_str!("explain.css");
/// The script of the page, in three files. They are joined and wrapped in one function, which keeps their names
/// local.
const SCRIPT: [&str; 3] = [include_str!("model.js"), include_str!("paint.js"), include_str!("explain.js")];

/// The page lists at most this many choices that differ from their defaults. The record of a random run has
/// thousands.
const CHOICES_LISTED: usize = 200;
/// An election is considered unrelated to the failure if it happened more than this time before the first operation
/// that shows the failure.
const ELECTION_WITHIN_US: u64 = 500_000;

/// The run as a self-contained HTML page.
pub fn html(scenario_name: &str, report: &Report) -> String {
    let nothing = Timeline::default();
    let timeline = report.timeline.as_ref().unwrap_or(&nothing);
    let script = format!("(() => {{\n{}}})();\n", SCRIPT.concat());
    let style = STYLE.to_owned();
    let name = escape(scenario_name);
    let (script_hash, style_hash) = (base64::encode(&Sha256::digest(&script)), base64::encode(&Sha256::digest(&style)));
    let word = report.verdict.word();
    let verdict = match &report.verdict {
        Verdict::Ok => "ok".to_owned(),
        Verdict::Limit(met) => format!("limit: {}", met.names()),
        Verdict::Fail { checker, place, .. } => format!("fail: {checker}: {place}"),
        Verdict::Unknown { checker, .. } => format!("unknown: {checker}"),
    };
    let head = report.scenario.head.join("\n");
    let (banner, tables) = (banner(report), tables(scenario_name, report, timeline));
    let (noscript, data) = (escape(&text(report)), data::json(scenario_name, report, timeline));
    format!(
        r#"<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<meta http-equiv="Content-Security-Policy"
 content="default-src 'none'; script-src 'sha256-{script_hash}'; style-src 'sha256-{style_hash}'">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{name}: {verdict}</title>
<style>{style}</style>
</head>
<body>
<header>
<h1>{name}</h1> <span class="verdict {word}">{verdict}</span>
<p class="dim">{facts}</p>
<p class="about">{head}</p>
{banner}</header>
<noscript><p>The picture needs JavaScript. The run as text:</p>
<pre>{noscript}</pre></noscript>
<main class="live">
<div class="bar" role="toolbar" aria-label="View">
<button type="button" id="failure">Jump to the failure</button>
<button type="button" id="whole">Whole run</button>
<button type="button" id="zoom-in" aria-label="Zoom in">+</button>
<button type="button" id="zoom-out" aria-label="Zoom out">−</button>
<span class="help" id="help">Wheel: zoom. Drag, ← →: move. + − 0: zoom, whole run. ↑ ↓: event by event.
 f: failure. Click: the trace around it.</span>
</div>
<div class="filters">
<fieldset id="kinds"><legend>messages</legend></fieldset>
<fieldset id="members"><legend>arrows of</legend></fieldset>
<fieldset id="clients"><legend>clients</legend></fieldset>
</div>
<div class="frame">
<canvas id="overview" role="img" aria-label="Overview of the whole run; drag to move the view"></canvas>
<canvas id="picture" tabindex="0" role="application" aria-label="Members, messages, faults and client operations"
 aria-describedby="help status"></canvas>
</div>
<p id="status"></p>
<ul id="legend" aria-label="Legend"></ul>
<section id="trace" class="empty" aria-label="Trace">
<p id="said" aria-live="polite"></p>
<ol id="lines"></ol>
</section>
<div id="tip" role="tooltip" hidden></div>
</main>
{tables}
<script type="application/json" id="run">{data}</script>
<script>{script}</script>
</body>
</html>
"#,
        facts = escape(&facts(report)),
        verdict = escape(&verdict),
        head = escape(&head),
    )
}

/// The span of virtual time that shows the failure. It contains the operations that the verdict names. If the
/// verdict names none, it is the last second of the run; if nothing failed, it is the whole run. If an expected
/// figure is not met, it is the longest gap.
pub fn focus(report: &Report) -> (u64, u64) {
    let Some(timeline) = &report.timeline else { return (0, 0) };
    // A command may report a fault long after it.
    if matches!(report.verdict, Verdict::Ok | Verdict::Limit(_) | Verdict::Fail { checker: "command", .. }) {
        return (0, timeline.end_us);
    }
    if matches!(report.verdict, Verdict::Fail { checker: director::CHECKER, .. }) {
        let (from, to) = gap_us(timeline);
        let margin = if from < to { ((to - from) / 8).max(20_000) } else { timeline.end_us };
        return (from.saturating_sub(margin), (to + margin).min(timeline.end_us));
    }
    let named: Vec<&Span> = timeline.operations.iter().filter(|span| mark(report, span).is_some()).collect();
    let ends = data::ends(timeline);
    let from = named.iter().map(|span| span.from_us).min().unwrap_or(timeline.end_us.saturating_sub(1_000_000));
    let to = named.iter().map(|span| ends[&span.number]).max().unwrap_or(timeline.end_us);
    let margin = (to.saturating_sub(from) / 8).max(20_000);
    // Most failures begin with a change of leader, so the span also contains a recent election.
    let recent = |at_us: &u64| *at_us <= from && from - *at_us <= ELECTION_WITHIN_US;
    let from = elections(timeline).into_iter().filter(recent).max().unwrap_or(from);
    (from.saturating_sub(margin), (to + margin).min(timeline.end_us.max(to)))
}

/// Begin and end of the longest gap: of the member that an unmet expectation names, or else of the cluster.
fn gap_us(timeline: &Timeline) -> (u64, u64) {
    let unmet = timeline.verdict.as_ref().filter(|verdict| verdict.checker == director::CHECKER);
    let member = unmet.and_then(|verdict| verdict.story.split('`').nth(1)?.rsplit_once(" at ")?.1.parse::<u64>().ok());
    figures::longest_gap_us(timeline.operations.iter().filter(|span| member.is_none_or(|id| id == span.member)))
}

/// The times at which a member became leader.
fn elections(timeline: &Timeline) -> Vec<u64> {
    let mut terms: BTreeMap<u64, u64> = BTreeMap::new();
    let leads = data::sorted(&timeline.roles, |state| (state.at_us, state.line)).into_iter();
    let leads = leads.filter(|state| state.role == "StateLeader");
    leads.filter(|state| terms.insert(state.member, state.term) != Some(state.term)).map(|state| state.at_us).collect()
}

/// The part that an operation plays in the failure, such as "stale" or "lost"; `None` if the verdict does not name
/// this operation.
fn mark(report: &Report, span: &Span) -> Option<&'static str> {
    let verdict = report.timeline.as_ref()?.verdict.as_ref()?;
    if !verdict.operations.contains(&span.number) {
        return None;
    }
    let is_read = matches!(span.operation, Operation::Get { .. } | Operation::Range { .. });
    // The stale read is the last operation that the verdict names. The other named operations prove that the read
    // is stale.
    let is_last = verdict.operations.iter().max() == Some(&span.number);
    Some(match is_read {
        true if verdict.place.contains("stale") && is_last => "stale",
        true if verdict.place.contains("lost") => "does not see it",
        false if verdict.place.contains("lost") => "lost",
        false if verdict.place.contains("stale") => "not seen",
        _ => "named",
    })
}

fn facts(report: &Report) -> String {
    // Counts the operations in the timeline, because `report.work` does not count operations that a scenario lists.
    let operations = report.timeline.as_ref().map_or(0, |timeline| timeline.operations.len());
    let mut facts = vec![
        format!("{} members", report.knobs.members),
        format!("{} {}", seconds(report.simulated_us), real_command(report).map_or("simulated", |_| "on real members")),
        format!("{operations} operations, {} acknowledged", report.acknowledged),
        format!("{} messages", report.messages),
        format!("{} faults", report.faults.values().sum::<u64>()),
    ];
    facts.extend(report.seed.map(|seed| format!("seed {seed}")));
    facts.extend(report.scenario.knobs.mutation.map(|mutation| format!("mutation {}", mutation.name())));
    facts.push(format!("trace {}", report.trace_hash));
    facts.join(" · ")
}

fn banner(report: &Report) -> String {
    let (class, signature, story) = match &report.verdict {
        Verdict::Ok => return String::new(),
        Verdict::Limit(met) => ("story unknown", "at a limit of the fault model".to_owned(), &met.to_string()),
        Verdict::Fail { checker, place, story } => ("story", format!("{checker}: {place}"), story),
        Verdict::Unknown { checker, story } => ("story unknown", format!("{checker} could not decide"), story),
    };
    format!(
        "<section class=\"{class}\" aria-label=\"Violated invariant\">\n<strong>{}</strong>\n<p>{}</p>\n\
         <div id=\"named\" class=\"live\"></div>\n</section>\n",
        escape(&signature),
        escape(story)
    )
}

/// The command that reproduces the run, and tables of its faults, of its choices that differ from their defaults,
/// and of its knobs.
fn tables(scenario_name: &str, report: &Report, timeline: &Timeline) -> String {
    let mut out = String::new();
    let command = escape(&real_command(report).cloned().unwrap_or_else(|| command(scenario_name)));
    push(&mut out, format_args!("<h2>Reproduce</h2>\n<code class=\"command\">{command}</code>\n"));
    push(&mut out, format_args!("<div class=\"tables\">\n<section>\n<h2>Faults</h2>\n"));
    if timeline.faults.is_empty() {
        out.push_str("<p class=\"dim\">None.</p>\n");
    } else {
        out.push_str("<div class=\"scroll\"><table>\n<tr><th>at<th>for<th>what<th>members\n");
        for (nth, fault) in data::faults(timeline).iter().enumerate() {
            let members = fault.members.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
            let lasts = print_time(fault.to_us.saturating_sub(fault.from_us));
            let lasts = match fault.to_us {
                to_us if to_us <= fault.from_us => "",
                to_us if to_us == timeline.end_us => "to the end",
                _ => lasts.as_str(),
            };
            let (at, text) = (seconds(fault.from_us), escape(&fault.text));
            let row =
                format_args!("<tr data-at=\"{nth}\"><td class=\"number\">{at}<td>{lasts}<td>{text}<td>{members}\n");
            push(&mut out, row);
        }
        out.push_str("</table></div>\n");
    }
    if output::printed(timeline).next().is_some() {
        out.push_str("<h2>Output of the command</h2>\n<div class=\"scroll\"><table>\n<tr><th>at<th>text\n");
        for output::Printed { at_us, text, line } in output::printed(timeline) {
            let (at, text) = (seconds(at_us), escape(text));
            push(&mut out, format_args!("<tr data-line=\"{line}\"><td class=\"number\">{at}<td>{text}\n"));
        }
        out.push_str("</table></div>\n");
    }
    if !report.scenario.exceptions.is_empty() {
        let count = report.scenario.exceptions.len();
        push(
            &mut out,
            format_args!("<h2>Choices that differ from their defaults: {count}</h2>\n<div class=\"scroll\"><pre>"),
        );
        for exception in report.scenario.exceptions.iter().take(CHOICES_LISTED) {
            push(&mut out, format_args!("{}\n", escape(&exception.to_string())));
        }
        if count > CHOICES_LISTED {
            push(&mut out, format_args!("… and {} more, in the scenario\n", count - CHOICES_LISTED));
        }
        out.push_str("</pre></div>\n");
    }
    out.push_str("</section>\n<section>\n<h2>Knobs</h2>\n<table>\n");
    for (name, value) in report.knobs.numbers() {
        push(&mut out, format_args!("<tr><th>{name}<td class=\"number\">{value}\n"));
    }
    out.push_str("</table>\n</section>\n</div>\n");
    out
}

/// The command that repeats a run of real members. The laboratory writes it into the scenario's head.
fn real_command(report: &Report) -> Option<&String> {
    // Only a simulated run records its trace hash.
    let is_real = report.scenario.trace.is_none();
    report.scenario.head.iter().rfind(|line| is_real && line.starts_with("lockstep-sim real "))
}

/// The command that replays the scenario. Adds the extension `.scenario` if `scenario_name` lacks it, and quotes
/// the name if a shell would split or interpret it.
fn command(scenario_name: &str) -> String {
    let extension = if scenario_name.ends_with(".scenario") { "" } else { ".scenario" };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+=:@%".contains(c);
    if !scenario_name.is_empty() && !scenario_name.starts_with('-') && scenario_name.chars().all(is_plain) {
        return format!("lockstep-sim replay {scenario_name}{extension}");
    }
    format!("lockstep-sim replay -- '{}{extension}'", scenario_name.replace('\'', r"'\''"))
}

/// Prints a time in seconds without trailing zeros: `1.25 s`.
fn seconds(us: u64) -> String {
    let text = format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    let short = text.trim_end_matches('0');
    format!("{}{} s", short, if short.ends_with('.') { "0" } else { "" })
}

/// Escapes text for elements and double-quoted attributes. Characters that no document may contain become U+FFFD.
fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            '\n' | '\t' => out.push(c),
            c if c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}') => out.push('\u{fffd}'),
            c => out.push(c),
        }
    }
    out
}
