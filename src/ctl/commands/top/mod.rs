//! `top`: the status of all members in one table, which is refreshed until the user leaves.
//!
//! ```text
//! table    lays out what they say
//! callers  the same for --callers
//! screen   the terminal: drawing, keys, and how it was before
//! ```

mod callers;
mod screen;
mod table;

use std::io::IsTerminal;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{Instant, sleep_until};

use self::screen::Screen;
pub(super) use self::table::plain;
use crate::client::{Settings, block_on};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::printer::Format;
use crate::survey::{self, Scope, Survey};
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
    let scope = if context.flags.bool("cluster") { Scope::Cluster } else { Scope::Endpoints };
    let format = context.printer.format;
    let of_callers = context.flags.bool("callers");
    let lines = if of_callers { callers::lines } else { table::lines };
    if format == Format::Simple && !context.flags.bool("once") && std::io::stdout().is_terminal() {
        block_on(live(Settings { command_timeout: REFRESH, ..settings }, &context.flags, scope, lines));
        return Ok(());
    }
    let answers = block_on(survey::take(&mut settings, &context.flags, scope));
    if of_callers && callers::reports(&answers).count() == 0 && !answers.members.is_empty() {
        return Err(Failure::new(code::ERROR, callers::MISSING));
    }
    match format {
        Format::Simple => {
            // A file or a program gets whole lines.
            let columns = screen::terminal_size().map_or(usize::MAX, |(columns, _)| columns);
            emit((lines(&answers, columns).join("\n") + "\n").as_bytes());
        }
        _ => {
            let json = json_of(&answers);
            match of_callers {
                true => context.printer.listing(&callers::HEAD, callers::rows(&answers), &json)?,
                false => context.printer.listing(&table::HEAD, table::rows(&answers), &json)?,
            }
        }
    }
    if !answers.members.is_empty() {
        return Ok(());
    }
    answers.silent.iter().for_each(|(endpoint, why)| missing::say(endpoint, &format!("{endpoint}: {why}")));
    Err(Failure::new(code::BAD_CONNECTION, "no member has told its status"))
}

fn json_of(Survey { members, silent, asked }: &Survey) -> Value {
    let answers = members.iter().map(|member| json!({ "endpoint": member.endpoint, "status": member.json }));
    let errors = silent.iter().map(|(endpoint, why)| json!({ "endpoint": endpoint, "error": why }));
    let mut all = Vec::from_iter(answers.chain(errors));
    all.sort_by_key(|one| asked.iter().position(|endpoint| one["endpoint"] == *endpoint));
    all.into()
}

/// Members that were found stay among the endpoints, so that the table outlives the given ones. They are forgotten
/// when they are silent, and the others do not list them any more.
async fn refresh(settings: &mut Settings, flags: &Flags, scope: Scope, given: usize) -> Survey {
    let mut answers = survey::take(settings, flags, scope).await;
    let Survey { members, silent, asked } = &mut answers;
    let listed = Vec::from_iter(members.iter().flat_map(|member| &member.status.members));
    let stays = |url: &String| listed.is_empty() || listed.iter().any(|member| member.is_at(url));
    settings.endpoints.truncate(given);
    settings.endpoints.extend(asked[given..].iter().filter(|url| stays(url)).cloned());
    silent.retain(|(url, _)| settings.endpoints.contains(url));
    answers
}

async fn live(mut settings: Settings, flags: &Flags, scope: Scope, lines: fn(&Survey, usize) -> Vec<String>) {
    let given = settings.endpoints.len();
    let screen = Screen::open();
    let left = screen::left();
    tokio::pin!(left);
    loop {
        let next = Instant::now() + REFRESH;
        tokio::select! {
            _ = &mut left => return,
            answers = refresh(&mut settings, flags, scope, given) => screen.draw(|columns| lines(&answers, columns)),
        }
        tokio::select! {
            _ = &mut left => return,
            _ = sleep_until(next) => {}
        }
    }
}
