//! The command lines of the proxies, with the help texts, errors and exit codes of cobra, which etcd uses for them.

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use lockstep_host::golang::format_duration;
use lockstep_host::pflag::{Flag, Flags, Kind, flag_short};
use lockstep_server::telemetry::log::{self, LogConfig, LogLevel};

/// A proxy. Its only command is `start`.
pub(crate) struct Group {
    pub name: &'static str,
    pub short: &'static str,
    pub start: Command,
}

pub(crate) struct Command {
    pub short: &'static str,
    pub flags: &'static [Flag],
    /// Runs the proxy until it is stopped.
    pub run: fn(&Flags) -> Result<(), Refusal>,
}

/// Why a proxy cannot run. The text is printed as it is, because etcd ends only some of its errors with a line break.
#[derive(Debug, PartialEq, Eq)]
pub enum Refusal {
    Stdout(String),
    Stderr(String),
}

/// An error for standard error, with a line break.
impl From<String> for Refusal {
    fn from(error: String) -> Refusal {
        Refusal::Stderr(format!("{error}\n"))
    }
}

impl Group {
    /// `args` is the whole command line, and `words` what follows the name of the proxy.
    pub(crate) fn execute(&self, args: &[OsString], words: &[Vec<u8>]) -> ExitCode {
        let program = Path::new(&args[0]).file_name().unwrap_or_default().to_string_lossy().into_owned();
        let (is_start, words) = match position_of_command(words) {
            Some(at) if words[at] == b"start" => (true, [&words[..at], &words[at + 1..]].concat()),
            _ => (false, words.to_vec()),
        };
        let (short, table) = if is_start { (self.start.short, self.start.flags) } else { (self.short, &[][..]) };
        let usage = if is_start { self.usage_of_start(&program) } else { self.usage(&program) };
        let mut flags = Flags::new(&[table]);
        if let Err(error) = flags.parse(&words) {
            print(std::io::stderr(), &format!("Error: {error}\n{usage}\n{error}"));
            return ExitCode::FAILURE;
        }
        if flags.bool("help") || !is_start {
            print(std::io::stdout(), &format!("{short}\n\n{usage}"));
            return ExitCode::SUCCESS;
        }
        let is_verbose = table.iter().any(|flag| flag.name == "debug") && flags.bool("debug");
        let level = if is_verbose { LogLevel::Debug } else { LogLevel::Info };
        // Standard error can always be opened.
        let _ = log::init(&LogConfig { level, ..LogConfig::default() });
        log::queue_panics();
        let args: Vec<_> = args.iter().map(|arg| arg.to_string_lossy()).collect();
        tracing::info!("args" = ?log::json(&args), "Running: ");
        let outcome = (self.start.run)(&flags);
        // A refusal is the last line.
        log::flush();
        match outcome {
            Ok(()) => return ExitCode::SUCCESS,
            Err(Refusal::Stdout(text)) => print(std::io::stdout(), &text),
            Err(Refusal::Stderr(text)) => print(std::io::stderr(), &text),
        }
        ExitCode::FAILURE
    }

    fn usage(&self, program: &str) -> String {
        let (name, short, flags) = (self.name, self.start.short, table(&[], self.name));
        format!(
            "Usage:\n  {program} {name} [command]\n\nAvailable Commands:\n  start       {short}\n\nFlags:\n{flags}\n\
             Use \"{program} {name} [command] --help\" for more information about a command.\n"
        )
    }

    fn usage_of_start(&self, program: &str) -> String {
        format!("Usage:\n  {program} {} start [flags]\n\nFlags:\n{}", self.name, table(self.start.flags, "start"))
    }
}

/// The index of the first word that is neither a flag nor the value of a flag. As in cobra, each flag without `=` takes
/// the next word as its value.
fn position_of_command(words: &[Vec<u8>]) -> Option<usize> {
    let mut at = 0;
    while let Some(word) = words.get(at) {
        let is_long = word.starts_with(b"--");
        if word == b"--" {
            return None;
        }
        at += match word.first() {
            Some(b'-') if !word.contains(&b'=') && (is_long || word.len() == 2) => 2,
            Some(b'-') | None => 1,
            Some(_) => return Some(at),
        };
    }
    None
}

/// The flags in pflag's format.
fn table(flags: &[Flag], command: &str) -> String {
    let help = flag_short("help", 'h', Kind::Bool, "false", "");
    let mut rows: Vec<(&str, String, String)> = flags
        .iter()
        .map(|flag| (flag.name, name_and_type(flag), format!("{}{}", flag.help, default_of(flag))))
        .collect();
    rows.push(("help", name_and_type(&help), format!("help for {command}")));
    rows.sort();
    let width = rows.iter().map(|(_, flag, _)| flag.len()).max().unwrap_or_default();
    rows.iter().map(|(_, flag, text)| format!("{flag:width$}   {text}\n")).collect()
}

fn name_and_type(flag: &Flag) -> String {
    let short = flag.short.map_or("      ".to_owned(), |short| format!("  -{short}, "));
    let kind = match flag.kind {
        Kind::Bool => "",
        Kind::Text => " string",
        Kind::Int => " int",
        Kind::Count => " uint",
        Kind::Count32 => " uint32",
        Kind::Duration => " duration",
        Kind::List => " strings",
    };
    format!("{short}--{}{kind}", flag.name)
}

/// A default that is not the zero value of its type.
fn default_of(flag: &Flag) -> String {
    match (flag.kind, flag.default) {
        (_, "" | "0" | "0s" | "false") => String::new(),
        (Kind::Text, text) => format!(" (default {text:?})"),
        (Kind::List, items) => format!(" (default [{items}])"),
        (_, value) => format!(" (default {value})"),
    }
}

/// A duration as the log of etcd has it.
pub(crate) fn shown(duration: std::time::Duration) -> String {
    format_duration(i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX))
}

/// Write errors are ignored: in `lockstepd gateway --help | head`, `head` closes the pipe early.
fn print(mut to: impl Write, text: &str) {
    let _ = to.write_all(text.as_bytes()).and_then(|()| to.flush());
}
