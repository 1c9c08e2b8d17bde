//! The outputs of the log. Each has a queue and a thread, so an output that hangs delays neither the threads that log
//! nor the other outputs.
//!
//! A line that an output misses, because its queue was full or its write failed, is counted in
//! `lockstep_log_lines_dropped_total`. The output is told the number when it takes lines again.

use std::io::{self, Write as _};
use std::os::unix::net::UnixDatagram;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use lockstep_host::os::errno_text;

use super::log::{LogConfig, LogFormat, LogLevel, LogOutput};
use super::log_file::LogFile;
use super::log_queue::{LogQueue, Next};
use super::process::METRICS;

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";
/// The lines that may wait for one output: about 15,000 of the usual length.
const QUEUE_BYTES: usize = 4 << 20;
/// The process starts without a log file that is not open after this time, such as a FIFO without a reader.
const OPEN_LIMIT: Duration = Duration::from_secs(3);
/// An output that is too slow all the time is told about its dropped lines at this interval.
const NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// An output whose thread runs until the process ends. Clones are cheap.
#[derive(Clone)]
pub(super) struct Output(Arc<LogQueue<(LogLevel, Arc<str>)>>);

/// An open output. Its writes block.
pub(super) enum Sink {
    Stderr,
    Stdout,
    File(LogFile),
    Journal(UnixDatagram),
}

impl Output {
    pub(super) fn start(sink: Sink, format: LogFormat) -> Result<Output, String> {
        let output = Output(Arc::new(LogQueue::new(QUEUE_BYTES)));
        let own = output.clone();
        spawn(move || own.write_all(sink, format))?;
        Ok(output)
    }

    /// Never waits for the output.
    pub(super) fn push(&self, severity: LogLevel, line: &Arc<str>) {
        let dropped = self.0.push((severity, line.clone()), line.len());
        if dropped > 0 {
            METRICS.log_lines_dropped.inc_by(dropped);
        }
    }

    /// Waits until the lines so far are written, unless the output hangs.
    pub(super) fn flush(&self, deadline: Instant) {
        self.0.flush(deadline);
    }

    fn write_all(&self, mut sink: Sink, format: LogFormat) {
        let (mut missing, mut next_notice) = (0, Instant::now());
        loop {
            let Next { line: (severity, line), dropped, is_last } = self.0.next();
            missing += dropped;
            if missing > 0 && (is_last || Instant::now() >= next_notice) {
                next_notice = Instant::now() + NOTICE_INTERVAL;
                if sink.write(&format.dropped(missing), LogLevel::Error, format).is_ok() {
                    missing = 0;
                }
            }
            if sink.write(&line, severity, format).is_err() {
                missing += 1;
                METRICS.log_lines_dropped.inc();
            }
        }
    }
}

impl Sink {
    pub(super) fn open(output: &LogOutput, config: &LogConfig) -> Result<Sink, String> {
        match output {
            LogOutput::Stderr => Ok(Sink::Stderr),
            LogOutput::Stdout => Ok(Sink::Stdout),
            LogOutput::Journal => {
                let socket = UnixDatagram::unbound().and_then(|s| s.connect(JOURNAL_SOCKET).map(|()| s));
                socket.map(Sink::Journal).map_err(|e| {
                    format!("can't find journal (dial unixgram {JOURNAL_SOCKET}: connect: {})", errno_text(&e))
                })
            }
            LogOutput::File(path) => open_file(path, config).map(Sink::File),
        }
    }

    /// Writes a line with one system call. A line that a file does not take goes to standard error.
    fn write(&mut self, line: &str, severity: LogLevel, format: LogFormat) -> io::Result<()> {
        match self {
            Sink::Stderr => io::stderr().write_all(line.as_bytes()),
            Sink::Stdout => {
                let mut out = io::stdout().lock();
                out.write_all(line.as_bytes()).and_then(|()| out.flush())
            }
            Sink::File(file) => {
                file.write(line, |trouble| format.trouble(trouble));
                Ok(())
            }
            Sink::Journal(socket) => {
                let message = line.trim_end_matches('\n').replace('\n', " ");
                let priority = match severity {
                    LogLevel::Debug => 7,
                    LogLevel::Info => 6,
                    LogLevel::Warn => 4,
                    LogLevel::Error => 3,
                    LogLevel::Panic | LogLevel::Fatal => 2,
                };
                let entry = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=lockstepd\nMESSAGE={message}\n");
                // With the address, because a journal that was restarted may have a new socket.
                socket.send_to(entry.as_bytes(), JOURNAL_SOCKET).map(drop)
            }
        }
    }
}

fn open_file(path: &str, config: &LogConfig) -> Result<LogFile, String> {
    let (rotation, is_on_stderr) = (config.rotation, config.outputs.contains(&LogOutput::Stderr));
    let (done, opened) = mpsc::channel();
    let own_path = path.to_owned();
    spawn(move || drop(done.send(LogFile::open(&own_path, rotation, is_on_stderr))))?;
    match opened.recv_timeout(OPEN_LIMIT) {
        Ok(file) => file.map_err(|e| format!("open sink {path:?}: open {path}: {}", errno_text(&e))),
        Err(_) => Ok(LogFile::unopened(path, rotation, is_on_stderr)),
    }
}

fn spawn(run: impl FnOnce() + Send + 'static) -> Result<(), String> {
    let spawned = thread::Builder::new().name("log-output".to_owned()).spawn(run);
    spawned.map(drop).map_err(|error| format!("starting the thread that writes the log: {error}"))
}
