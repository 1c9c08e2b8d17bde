//! `watch`: prints the events of keys. The command line describes one watch; with `-i`, each line of standard input
//! describes a watch.

use lockstep_host::client::watch::{Watched, Watches};
use lockstep_host::golang::quote;
use lockstep_host::text::lines::{Lines, trim};
use lockstep_proto::etcdserverpb::WatchCreateRequest;
use lockstep_proto::mvccpb::event::EventType;
use tokio::sync::mpsc::{self, UnboundedReceiver};

use super::txn_text::words;
use super::widen;
use crate::client::{Client, block_on};
use crate::exec::{self, Variables};
use crate::flags::{Flag, Flags, Kind, flag, flag_short};
use crate::printer::Printer;
use crate::{Context, Failure, code, emit_live, missing, say_error, surplus};

pub static FLAGS: &[Flag] = &[
    flag_short("interactive", 'i', Kind::Bool, "false", "read watches from standard input, one per line"),
    flag("prefix", Kind::Bool, "false", "watch every key that begins with the given one"),
    flag("rev", Kind::Int, "0", "the revision to start from"),
    flag("prev-kv", Kind::Bool, "false", "show the previous key-value pair of each event"),
    flag("progress-notify", Kind::Bool, "false", "show the server's periodic progress notifications"),
];

pub(crate) static LONG: &str = "Prints the events of a key, of the range [key, range_end) or of a prefix.

A command after '--' is run for each event, with ETCD_WATCH_REVISION, ETCD_WATCH_EVENT_TYPE,
ETCD_WATCH_KEY and ETCD_WATCH_VALUE in its environment:

$ watch foo -- sh -c 'echo \"$ETCD_WATCH_KEY\"'

ETCDCTL_WATCH_KEY and ETCDCTL_WATCH_RANGE_END replace the arguments if none are given.

With --interactive the lines of standard input are watches, or 'progress' to request a progress notification:

$ watch -i
watch foo
watch bar --prefix -- echo an event
progress
";

/// Environment variables that have no flag. As in etcdctl, only this command accepts them.
static VARIABLES: [Flag; 2] =
    [flag("watch-key", Kind::Text, "", "the key"), flag("watch-range-end", Kind::Text, "", "the end of the range")];

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let ranges = ranges_of_environment()?;
    context.printer.live = true;
    context.flags.know_variables(&VARIABLES);
    context.inherited.extend(&VARIABLES);
    if context.flags.bool("interactive") {
        let client = Client::open(context)?;
        missing::announce_wait();
        return block_on(interactive(&client, &context.printer, &ranges));
    }
    let parsed = WatchArgs::read(&context.flags, &ranges)?;
    if !ranges.is_empty() && context.flags.before_dash.unwrap_or(context.flags.args.len()) > 0 {
        return Err(bad_args("bad number of arguments (found conflicting environment key)"));
    }
    // As in etcdctl, a missing argument is reported before the client reads its settings from the environment.
    if parsed.keys.is_empty() && parsed.command.is_none() {
        return Err(bad_args("bad number of arguments"));
    }
    let client = Client::open(context)?;
    missing::announce_wait();
    let request = parsed.request(&context.flags).map_err(bad_args)?;
    block_on(async {
        let watches = Watches::of(&client);
        print(watches.watch(request), &context.printer, parsed.command.as_deref()).await
    })?;
    Err(Failure::new(code::INTERRUPTED, "watch is canceled by the server"))
}

/// The key and range end from `ETCDCTL_WATCH_KEY` and `ETCDCTL_WATCH_RANGE_END`.
fn ranges_of_environment() -> Result<Vec<Vec<u8>>, Failure> {
    use std::os::unix::ffi::OsStringExt;
    let variable = |name| std::env::var_os(name).map(OsStringExt::into_vec).filter(|value| !value.is_empty());
    match (variable("ETCDCTL_WATCH_KEY"), variable("ETCDCTL_WATCH_RANGE_END")) {
        (None, Some(end)) => {
            let end = quote(&end);
            Err(bad_args(format!("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end}")))
        }
        (key, end) => Ok(key.into_iter().chain(end).collect()),
    }
}

/// The arguments of a watch: its key and range end, and the command to run.
struct WatchArgs {
    keys: Vec<Vec<u8>>,
    command: Option<Vec<Vec<u8>>>,
}

impl WatchArgs {
    fn read(flags: &Flags, ranges: &[Vec<u8>]) -> Result<WatchArgs, Failure> {
        let (keys, command) = flags.args.split_at(flags.before_dash.unwrap_or(flags.args.len()));
        if flags.before_dash.is_some() && command.is_empty() {
            return Err(bad_args("bad number of arguments (found separator --, but no commands)"));
        }
        Ok(WatchArgs { keys: [ranges, keys].concat(), command: flags.before_dash.map(|_| command.to_vec()) })
    }

    fn request(&self, flags: &Flags) -> Result<WatchCreateRequest, &'static str> {
        let prefix = flags.bool("prefix");
        let (key, end) = match self.keys.as_slice() {
            [] => return Err("bad number of arguments"),
            [key] => (key, None),
            _ if prefix => return Err("`range_end` and `--prefix` are mutually exclusive"),
            [key, end, rest @ ..] => {
                let dash = flags.before_dash.unwrap_or(flags.args.len());
                if (dash - rest.len()..dash).any(|index| surplus::check_at(flags, index, true).is_err()) {
                    return Err("bad number of arguments (a watch has one key or range, and a command follows --)");
                }
                (key, Some(end.as_slice()))
            }
        };
        let (key, range_end) = widen(key, end, prefix, false);
        Ok(WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            start_revision: flags.int("rev"),
            progress_notify: flags.bool("progress-notify"),
            prev_kv: flags.bool("prev-kv"),
            ..Default::default()
        })
    }
}

async fn interactive(client: &Client, printer: &Printer, ranges: &[Vec<u8>]) -> Result<(), Failure> {
    let watches = Watches::of(client);
    let mut lines = lines_of_stdin();
    let (failures, mut failed) = mpsc::unbounded_channel();
    let mut number = 0;
    loop {
        let line = tokio::select! {
            Some(failure) = failed.recv() => return Err(failure),
            Some(line) = lines.recv() => line,
        };
        let line =
            line.map_err(|why| Failure::new(code::INVALID_INPUT, format!("error reading watch request line: {why}")))?;
        let shown = String::from_utf8_lossy(&line);
        number += 1;
        let words = words(trim(&line), number)?;
        match words.first().map(Vec::as_slice) {
            None => say_error(&format!("Invalid command: {shown} (watch and progress supported)")),
            Some(b"watch") if words.len() < 2 && ranges.is_empty() => {
                say_error(&format!("Invalid command {shown} (command type or key is not provided)"));
            }
            Some(b"watch") => {
                let (parsed, flags) = read_line(&words[1..], ranges)?;
                let request = match parsed.request(&flags) {
                    Ok(request) => request,
                    Err(why) => {
                        say_error(&format!("Invalid command {shown} ({why})"));
                        continue;
                    }
                };
                let (watched, printer, failures) = (watches.watch(request), printer.clone(), failures.clone());
                tokio::spawn(async move {
                    if let Err(failure) = print(watched, &printer, parsed.command.as_deref()).await {
                        let _ = failures.send(failure);
                    }
                });
            }
            Some(b"progress") => watches.request_progress(),
            Some(_) => say_error(&format!("Invalid command {shown} (only support watch)")),
        }
    }
}

/// Parses the words after `watch` in a line of standard input.
fn read_line(words: &[Vec<u8>], ranges: &[Vec<u8>]) -> Result<(WatchArgs, Flags), Failure> {
    let mut flags = Flags::new(&[FLAGS]);
    // As in etcdctl, a `--` without a command is reported before any other error.
    if words.iter().position(|word| word == b"--").is_some_and(|at| at + 1 == words.len()) {
        return Err(bad_args("bad number of arguments (found separator --, but no commands)"));
    }
    flags.parse(words).map_err(bad_args)?;
    if flags.bool("help") {
        return Err(bad_args("pflag: help requested"));
    }
    if flags.before_dash.is_none() && flags.args.is_empty() == ranges.is_empty() {
        let conflict = if ranges.is_empty() { "" } else { " (found conflicting environment key)" };
        return Err(bad_args(format!("bad number of arguments{conflict}")));
    }
    Ok((WatchArgs::read(&flags, ranges)?, flags))
}

/// The lines of standard input. They are read on a separate thread, because reading blocks. The last item is an
/// error, or `EOF` at the end of the input.
fn lines_of_stdin() -> UnboundedReceiver<Result<Vec<u8>, String>> {
    let (sender, lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        let mut input = Lines::new(std::io::stdin().lock());
        loop {
            let line = match input.next_line() {
                Ok(Some(line)) => Ok(line.text),
                Ok(None) => Err("EOF".to_owned()),
                Err(why) => Err(why.to_string()),
            };
            let is_last = line.is_err();
            if sender.send(line).is_err() || is_last {
                return;
            }
        }
    });
    lines
}

/// Prints the events of a watch until it ends.
async fn print(
    mut watched: UnboundedReceiver<Watched>,
    printer: &Printer,
    command: Option<&[Vec<u8>]>,
) -> Result<(), Failure> {
    while let Some(watched) = watched.recv().await {
        if watched.canceled {
            say_error(&format!("watch was canceled ({})", watched.error.as_deref().unwrap_or("<nil>")));
        }
        if watched.is_progress_notify() {
            emit_live(format!("progress notify: {}\n", watched.header.revision).as_bytes());
        }
        printer.watch(&watched)?;
        let Some(command) = command else { continue };
        for event in &watched.events {
            let kv = event.kv.clone().unwrap_or_default();
            let kind = if event.r#type() == EventType::Put { "\"PUT\"" } else { "\"DELETE\"" };
            let variables = vec![
                ("ETCD_WATCH_REVISION", watched.header.revision.to_string()),
                ("ETCD_WATCH_EVENT_TYPE", kind.to_string()),
                ("ETCD_WATCH_KEY", quote(&kv.key)),
                ("ETCD_WATCH_VALUE", quote(&kv.value)),
            ];
            if let Err(ended) = exec::run(command, variables, Variables::Replace).await {
                let words: Vec<String> = command.iter().map(|word| quote(word)).collect();
                say_error(&format!("command [{}] error ({})", words.join(" "), ended.text));
                return Err(Failure::silent(code::ERROR));
            }
        }
    }
    Ok(())
}

fn bad_args(text: impl Into<String>) -> Failure {
    Failure::new(code::BAD_ARGS, text)
}
