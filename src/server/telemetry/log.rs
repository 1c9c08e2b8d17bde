//! Writes `tracing` events as log lines for operators and their scripts. The lines have the formats of etcd, which
//! logs with zap: JSON, or zap's console format.
//!
//! The subscriber has two layers: `Threshold` selects events, and is replaced when the level changes; `Zap` formats
//! them and queues them for each output.
//!
//! Logging never waits for an output. So whatever ends the process calls [`flush`] first; `exit` does so by itself.
//! If the level of an event is disabled, the event costs one load of a static variable.
//!
//! A field name with dashes must be a string literal: `tracing::info!("local-member-id" = %id, "started")`. A list
//! or an object must be passed through [`json`]: `tracing::info!("args" = ?log::json(&args), "Running: ")`. An
//! event with the target [`FATAL`] is printed with zap's level `fatal`, and an event with the target [`RAFT`] with
//! the logger name `raft`.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt::{self, Write as _};
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lockstep_core::calendar;
use serde::Serialize;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::{Registry, reload};

use super::log_file::{Rotation, Trouble};
use super::log_limits;
use super::log_output::{Output, Sink};

/// The target of events that are printed with zap's level `fatal`. Such an event is the last line before the
/// process exits.
pub(crate) const FATAL: &str = "fatal";
/// The target of events about raft, such as a change of the leader. Like etcd, this module marks their lines with
/// `"logger":"raft"`.
pub(crate) const RAFT: &str = "raft";

/// The longest time that [`flush`] waits for outputs that are slow, but do not hang.
const FLUSH_LIMIT: Duration = Duration::from_secs(3);
/// If the `Debug` output of a field's value begins with this character, the rest is JSON and is printed without
/// quotes. No other value begins with this character.
const RAW_JSON: char = '\u{1}';

/// zap's levels, least severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
    Panic,
    Fatal,
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Json,
    Console,
}

/// Where log lines are written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    Stderr,
    Stdout,
    /// systemd's journal, through its socket.
    Journal,
    /// A file to which lines are appended. It is created if it does not exist.
    File(String),
}

/// The values of `--log-level`, `--log-format` and `--log-outputs`, and how log files are rotated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    pub level: LogLevel,
    pub format: LogFormat,
    pub outputs: Vec<LogOutput>,
    /// `None` without `--enable-log-rotation`.
    pub rotation: Option<Rotation>,
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        LogConfig { level: LogLevel::Info, format: LogFormat::Json, outputs: vec![LogOutput::Stderr], rotation: None }
    }
}

impl FromStr for LogLevel {
    type Err = String;

    fn from_str(text: &str) -> Result<LogLevel, String> {
        Ok(match text.to_ascii_lowercase().as_str() {
            "debug" => LogLevel::Debug,
            "info" | "" => LogLevel::Info,
            "warn" | "warning" => LogLevel::Warn,
            "error" => LogLevel::Error,
            "panic" | "dpanic" => LogLevel::Panic,
            "fatal" => LogLevel::Fatal,
            _ => return Err(format!("unrecognized level: {text:?}")),
        })
    }
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<LogFormat, String> {
        match text {
            "json" | "" => Ok(LogFormat::Json),
            "console" => Ok(LogFormat::Console),
            _ => Err(format!("unknown log format: {text}, supported values json, console")),
        }
    }
}

/// Starts logging for the whole process. Fails if an output cannot be opened. A second call changes the level, but
/// neither the outputs nor the format.
pub fn init(config: &LogConfig) -> Result<(), String> {
    let sinks = config.outputs.iter().map(|output| Sink::open(output, config)).collect::<Result<Vec<_>, _>>()?;
    if let Some(switch) = SWITCH.get() {
        let _ = switch.reload(Threshold(config.level));
        return Ok(());
    }
    let start = |sink| Output::start(sink, config.format);
    let outputs = sinks.into_iter().map(start).collect::<Result<Vec<_>, _>>()?;
    let stderr = match config.outputs.iter().position(|output| *output == LogOutput::Stderr) {
        Some(at) => outputs[at].clone(),
        None => start(Sink::Stderr)?,
    };
    SWITCH.get_or_init(|| {
        let outputs = &OUTPUTS.get_or_init(|| Outputs { of_events: outputs, stderr }).of_events;
        let (threshold, switch) = reload::Layer::new(Threshold(config.level));
        let subscriber = Registry::default().with(threshold).with(Zap { format: config.format, outputs });
        // This fails only if a program that embeds the server has set a subscriber. That one stays in use, and
        // `switch` has no effect.
        let _ = tracing::subscriber::set_global_default(subscriber);
        // SAFETY: the handler uses only statics, and threads that run until the process has ended.
        unsafe { libc::atexit(flush_at_exit) };
        switch
    });
    Ok(())
}

/// Waits until the lines that were logged so far are written. Does not wait for an output that hangs.
pub fn flush() {
    let deadline = Instant::now() + FLUSH_LIMIT;
    let outputs = OUTPUTS.get().map_or(&[][..], |outputs| &outputs.of_events);
    outputs.iter().for_each(|output| output.flush(deadline));
}

extern "C" fn flush_at_exit() {
    flush();
}

/// Sends the messages of panics through the queue of standard error. Rust's own hook writes them directly: if
/// standard error hangs, the thread would hang before its panic can end the process. Does nothing before [`init`].
pub fn queue_panics() {
    let Some(Outputs { stderr, .. }) = OUTPUTS.get() else { return };
    std::panic::set_hook(Box::new(|panic| {
        let mut text = format!("\nthread '{}' {panic}\n", std::thread::current().name().unwrap_or("<unnamed>"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            let _ = write!(text, "stack backtrace:\n{backtrace}");
        }
        stderr.push(LogLevel::Panic, &text.into());
        // The panic may abort the process.
        stderr.flush(Instant::now() + FLUSH_LIMIT);
    }));
}

/// Changes the log level of the running process. The line about the change is written while the more verbose of the
/// old and the new level applies. Otherwise the line could be suppressed.
pub(crate) fn set_level(level: LogLevel) {
    let switch = SWITCH.get();
    let say = || tracing::info!(level = level_name(level), "changed the log level");
    let is_talkative = switch.and_then(Switch::clone_current).is_none_or(|old| old.0 <= LogLevel::Info);
    if is_talkative {
        say();
    }
    if let Some(switch) = switch {
        let _ = switch.reload(Threshold(level));
    }
    if !is_talkative {
        say();
    }
}

/// Replaces the [`Threshold`] of the process.
type Switch = reload::Handle<Threshold, Registry>;

/// Static, like [`OUTPUTS`], because `tracing` has one subscriber for the process.
static SWITCH: OnceLock<Switch> = OnceLock::new();

struct Outputs {
    of_events: Vec<Output>,
    /// For panics. It may be one of the others.
    stderr: Output,
}

static OUTPUTS: OnceLock<Outputs> = OnceLock::new();

/// Makes a field's value appear in the line as JSON, not as a string: `"urls" = ?log::json(&urls)`.
pub fn json<T: Serialize + ?Sized>(value: &T) -> impl fmt::Debug + use<T> {
    RawJson(serde_json::to_string(value).unwrap_or_else(|e| format!("{:?}", e.to_string())))
}

struct RawJson(String);

impl fmt::Debug for RawJson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_char(RAW_JSON)?;
        f.write_str(&self.0)
    }
}

impl LogFormat {
    fn line(self, severity: LogLevel, logger: Option<&str>, caller: &str, line: &Line) -> String {
        let level = level_name(severity);
        let ts = timestamp(SystemTime::now());
        match self {
            LogFormat::Json => {
                let mut out = format!("{{\"level\":\"{level}\",\"ts\":\"{ts}\"");
                if let Some(logger) = logger {
                    let _ = write!(out, ",\"logger\":\"{logger}\"");
                }
                let _ = write!(out, ",\"caller\":\"{caller}\",\"msg\":");
                push_json_string(&mut out, &line.msg);
                if !line.fields.is_empty() {
                    out.push(',');
                    out.push_str(&line.fields);
                }
                out.push_str("}\n");
                out
            }
            LogFormat::Console => {
                let logger = logger.map(|l| format!("\t{l}")).unwrap_or_default();
                let fields = if line.fields.is_empty() { String::new() } else { format!("\t{{{}}}", line.fields) };
                format!("{ts}\t{level}{logger}\t{caller}\t{}{fields}\n", line.msg)
            }
        }
    }

    /// The line about a trouble of a log file.
    pub(super) fn trouble(self, trouble: Trouble<'_>) -> String {
        let msg = match trouble {
            Trouble::Diverted { path, error } => {
                format!("cannot write the log file {}: {error}; its lines go to standard error", path.display())
            }
            Trouble::Resumed { lines, error } => {
                format!("{lines} log line(s) are missing here and went to standard error: {error}")
            }
            Trouble::NotRotated { error } => format!("cannot rotate the log file, which grows over its limit: {error}"),
        };
        self.own_error(msg)
    }

    /// The line that tells an output how many lines it has missed.
    pub(super) fn dropped(self, lines: u64) -> String {
        self.own_error(format!("{lines} log line(s) were dropped here, because this output did not take them"))
    }

    fn own_error(self, msg: String) -> String {
        let line = Line { msg, fields: String::new(), spaced: false };
        self.line(LogLevel::Error, None, concat!("telemetry/log.rs:", line!()), &line)
    }
}

/// The layer that disables all spans, and the events below a level. Each call site caches its verdict until the layer
/// is replaced.
#[derive(Clone, Copy)]
struct Threshold(LogLevel);

impl<S: Subscriber> Layer<S> for Threshold {
    fn enabled(&self, meta: &Metadata<'_>, _: Context<'_, S>) -> bool {
        // Below the level `warn`, only events of this program are logged. At `debug`, the events of the HTTP
        // libraries would drown them out.
        let ours = meta.target().starts_with("lockstep") || matches!(meta.target(), FATAL | RAFT);
        meta.is_event() && severity(meta) >= self.0 && (ours || *meta.level() <= Level::WARN)
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(match self.0 {
            LogLevel::Debug => LevelFilter::DEBUG,
            LogLevel::Info => LevelFilter::INFO,
            LogLevel::Warn => LevelFilter::WARN,
            LogLevel::Error | LogLevel::Panic | LogLevel::Fatal => LevelFilter::ERROR,
        })
    }
}

/// The layer that queues each event for all outputs.
struct Zap {
    format: LogFormat,
    outputs: &'static [Output],
}

impl<S: Subscriber> Layer<S> for Zap {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let meta = event.metadata();
        let mut line = Line { msg: String::new(), fields: String::new(), spaced: self.format == LogFormat::Console };
        event.record(&mut line);
        let severity = severity(meta);
        let logger = if meta.target() == RAFT { Some(RAFT) } else { None };
        let caller = caller(meta);
        let mut text = self.format.line(severity, logger, &caller, &line);
        let Some(omitted) = log_limits::admit(meta, &caller, text.len()) else { return };
        if omitted > 0 {
            let comma = if line.fields.is_empty() { "" } else { "," };
            let _ = write!(line.fields, "{comma}\"omitted-before\":{omitted}");
            text = self.format.line(severity, logger, &caller, &line);
        }
        let text: Arc<str> = text.into();
        for output in self.outputs {
            output.push(severity, &text);
        }
    }
}

fn severity(meta: &Metadata<'_>) -> LogLevel {
    if meta.target() == FATAL {
        return LogLevel::Fatal;
    }
    match *meta.level() {
        Level::ERROR => LogLevel::Error,
        Level::WARN => LogLevel::Warn,
        Level::INFO => LogLevel::Info,
        Level::DEBUG | Level::TRACE => LogLevel::Debug,
    }
}

fn level_name(level: LogLevel) -> &'static str {
    match level {
        LogLevel::Debug => "debug",
        LogLevel::Info => "info",
        LogLevel::Warn => "warn",
        LogLevel::Error => "error",
        LogLevel::Panic => "panic",
        LogLevel::Fatal => "fatal",
    }
}

/// Returns the place in the code as `folder/file.rs:line`, the format of zap's short caller.
fn caller(meta: &Metadata<'_>) -> String {
    let file = meta.file().unwrap_or("unknown");
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
    format!("{}:{}", &file[start..], meta.line().unwrap_or(0))
}

/// The message and the rendered fields of one event.
struct Line {
    msg: String,
    fields: String,
    spaced: bool,
}

impl Line {
    fn key(&mut self, field: &Field) {
        if !self.fields.is_empty() {
            self.fields.push_str(if self.spaced { ", " } else { "," });
        }
        push_json_string(&mut self.fields, field.name());
        self.fields.push_str(if self.spaced { ": " } else { ":" });
    }

    fn raw(&mut self, field: &Field, value: impl fmt::Display) {
        self.key(field);
        let _ = write!(self.fields, "{value}");
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            let _ = write!(self.msg, "{value:?}");
            return;
        }
        let text = format!("{value:?}");
        match text.strip_prefix(RAW_JSON) {
            Some(json) => self.raw(field, json),
            None => self.record_str(field, &text),
        }
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            self.msg.push_str(value);
            return;
        }
        self.key(field);
        push_json_string(&mut self.fields, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.raw(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.raw(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.raw(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        if value.is_finite() { self.raw(field, value) } else { self.record_str(field, &value.to_string()) }
    }

    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.record_str(field, &value.to_string());
    }
}

fn push_json_string(out: &mut String, text: &str) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            c if c < ' ' => {
                let _ = write!(out, "\\u{:04x}", c as u32);
            }
            c => out.push(c),
        }
    }
    out.push('"');
}

/// Formats a time like `2026-11-22T07:59:16.831Z`.
fn timestamp(now: SystemTime) -> String {
    let since = now.duration_since(UNIX_EPOCH).unwrap_or_default();
    let (secs, millis) = (since.as_secs(), since.subsec_millis());
    format!("{}.{millis:03}Z", calendar::of_unix(secs as i64))
}
