//! `top`: the status of all members in one table, which is refreshed until the user leaves.
//!
//! ```text
//! ask      asks the members
//! table    lays out what they say
//! callers  the same for --callers
//! screen   the terminal: drawing, keys, and how it was before
//! ```

pub(super) mod ask;
mod callers;
mod screen;
mod table;

use std::io::IsTerminal;
use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use self::ask::{Answer, Members};
use self::screen::Screen;
pub(super) use self::table::plain;
use crate::client::{Settings, block_on};
use crate::flags::{Flag, Kind, flag};
use crate::printer::Format;
use crate::{Context, Failure, code, emit, missing};

pub(crate) static FLAGS: &[Flag] = &[
    flag("once", Kind::Bool, "false", "print one table and end"),
    flag("callers", Kind::Bool, "false", "show the heaviest users, addresses and prefixes, and the largest prefixes"),
];
pub(crate) static LONG: &str =
    "Shows role, state, lag, size and latencies of the members at the endpoints, or with --cluster of all
members, the last backup, and the last slow requests. Refreshes every two seconds; 'q' or Ctrl-C ends it.

With --once, or if the output is no terminal, prints one table and ends; --write-out=json prints all data.

The data comes from the members' status pages. With authentication these need a user with the role root.
Of members without the page, such as those of etcd, only role and size are shown.
";

const REFRESH: Duration = Duration::from_secs(2);

pub(crate) fn run(context: &mut Context) -> Result<(), Failure> {
    if !context.flags.args.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "top accepts no arguments"));
    }
    let mut settings = Settings::read(context)?;
    // A warning would spoil the table, which tells the same.
    settings.report = |_: &str| {};
    let limit = settings.command_timeout;
    let mut members = Members::new(settings, &context.flags, context.flags.bool("cluster"));
    let format = context.printer.format;
    let of_callers = context.flags.bool("callers");
    let lines = if of_callers { callers::lines } else { table::lines };
    if format == Format::Simple && !context.flags.bool("once") && std::io::stdout().is_terminal() {
        block_on(live(&mut members, lines));
        return Ok(());
    }
    let answers = block_on(members.ask(limit));
    if of_callers && callers::reports(&answers).count() == 0 && ask::statuses(&answers).count() > 0 {
        return Err(Failure::new(code::ERROR, callers::MISSING));
    }
    match format {
        Format::Simple => {
            // A file or a program gets whole lines.
            let columns = screen::terminal_size().map_or(usize::MAX, |(columns, _)| columns);
            emit((lines(&answers, columns).join("\n") + "\n").as_bytes());
        }
        _ => {
            let json = Value::Array(answers.iter().map(Answer::json).collect());
            match of_callers {
                true => context.printer.listing(&callers::HEAD, callers::rows(&answers), &json)?,
                false => context.printer.listing(&table::HEAD, table::rows(&answers), &json)?,
            }
        }
    }
    if answers.iter().any(|answer| answer.status.is_ok()) {
        return Ok(());
    }
    for answer in &answers {
        let why = answer.status.as_ref().err().map_or("", String::as_str);
        missing::say(&answer.endpoint, &format!("{}: {why}", answer.endpoint));
    }
    Err(Failure::new(code::BAD_CONNECTION, "no member has told its status"))
}

async fn live(members: &mut Members<'_>, lines: fn(&[Answer], usize) -> Vec<String>) {
    let screen = Screen::open();
    let left = screen::left();
    tokio::pin!(left);
    loop {
        let next = Instant::now() + REFRESH;
        tokio::select! {
            _ = &mut left => return,
            answers = members.ask(REFRESH) => screen.draw(|columns| lines(&answers, columns)),
        }
        tokio::select! {
            _ = &mut left => return,
            _ = sleep_until(next) => {}
        }
    }
}
