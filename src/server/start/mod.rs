//! The `main` function of the server: from arguments and environment to the exit code.
//!
//! ```text
//! run            one process from start to exit
//! embed          members inside another program
//! owner          what differs between these two
//! context        the member's telemetry and limits
//! adopt          converts etcd's directory
//! reach          finds wrong peer flags before that conversion commits
//! disks          opens and locks the directories
//! boot           boots the member, and finds its cluster
//! repair         fetches a store before the boot, or has the member replaced
//! waiting        the pages of a member that waits for that
//! advice         the command that the last error names
//! running        the member's threads, transport and jobs
//! serving        its publication, and the reasons to stop
//! exit           ends it after a failure
//! shutdown       ends it otherwise
//! ports          binds the ports
//! root           enables authentication before the first client
//! routes         the services and pages of each port
//! clients        the ports for clients
//! certificates   the member's certificates, and their reloading
//! signals        the signals that end the process
//! ready          when the start is complete
//! systemd        reports the state to systemd
//! ```

mod adopt;
mod advice;
mod boot;
pub mod certificates;
mod clients;
mod context;
mod disks;
pub mod embed;
mod exit;
mod owner;
mod ports;
mod reach;
mod ready;
mod recovery;
mod repair;
mod root;
mod routes;
mod run;
mod running;
mod serving;
mod shutdown;
pub mod signals;
pub mod systemd;
mod waiting;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;

use lockstep_core::wal::MAX_DATA_BYTES;

pub use self::run::run;
use crate::auth::passwords;
use crate::config::{self, Config, Failed, Loaded, Note, Stop, help};
use crate::telemetry::log::{self, FATAL, LogConfig};

const NO_THREADS: &str = "this process cannot start a thread: raise its limit of processes, or upgrade a Docker before \
                          20.10.10, which forbids the system call clone3";

/// Reads the configuration, starts logging, and runs the member until it stops.
pub fn main(args: impl Iterator<Item = OsString>, env: impl Iterator<Item = (OsString, OsString)>) -> ExitCode {
    main_of(args, env, |config| run(config).map_err(|error| error.to_string()))
}

/// Like [`main`], but `run` decides what the configuration starts.
pub fn main_of(
    args: impl Iterator<Item = OsString>,
    env: impl Iterator<Item = (OsString, OsString)>,
    run: impl FnOnce(Config) -> Result<(), String>,
) -> ExitCode {
    signals::obey_as_process_1();
    let args: Vec<OsString> = args.collect();
    let Ok(args) = args.into_iter().map(OsString::into_string).collect::<Result<Vec<String>, _>>() else {
        eprintln!("cannot read the command line: an argument is not valid UTF-8");
        return ExitCode::from(2);
    };
    let env: Vec<(String, String)> =
        env.map(|(key, value)| (key.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())).collect();
    let program = args.first().map_or("lockstepd", |arg| program_name(arg));
    let Loaded { config, notes } = match config::load_as(program, args.get(1..).unwrap_or_default(), &env) {
        Ok(loaded) => loaded,
        Err(failed) => return refuse(program, &args, *failed),
    };
    if let Err(error) = log::init(&config.log) {
        return refuse(program, &args, Failed { stop: Stop::Refused(error), notes });
    }
    log::queue_panics();
    tracing::info!("args" = ?log::json(&config::flags::without_secrets(&args)), "Running: ");
    log_notes(&notes);
    let advice = advice::Advice::new(&config);
    match run(config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let file = notes.iter().find_map(|note| if let Note::ConfigFile(path) = note { Some(path) } else { None });
            let error = if let Some(path) = file { config::file::locate(path, error) } else { error };
            tracing::error!(target: FATAL, error = advice.complete(&error), "failed to start etcd");
            ExitCode::FAILURE
        }
    }
}

/// Handles `--help`, `--version`, invalid flags, and log outputs that cannot be opened. The server does not start in
/// any of these cases. Returns the exit code. Errors go to stderr, because the outputs of `--log-outputs` are not
/// known yet or cannot be opened.
fn refuse(program: &str, args: &[String], failed: Failed) -> ExitCode {
    let (code, out, err) = match failed.stop {
        Stop::Help => (0, help::flags(), help::example(program) + &help::usage(program)),
        Stop::Version => (0, help::version(), String::new()),
        Stop::Usage(error) => (2, String::new(), format!("{error}\n{}", help::usage(program))),
        Stop::Shadowed(variable) => {
            let _ = log::init(&LogConfig::default());
            log_notes(&failed.notes);
            tracing::error!(
                target: FATAL,
                { "environment-variable" = variable },
                "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
                 environment variable or disable flag))"
            );
            (1, String::new(), String::new())
        }
        Stop::Refused(error) => {
            // The log needs a thread.
            let unlogged = log::init(&LogConfig::default()).err().map(|_| format!("{error}\n{NO_THREADS}\n"));
            log_notes(&failed.notes);
            tracing::info!("args" = ?log::json(&config::flags::without_secrets(args)), "Running: ");
            tracing::warn!(error, "failed to verify flags");
            (1, String::new(), unlogged.unwrap_or_default())
        }
    };
    // Write errors are ignored: in `lockstepd --help | head`, `head` closes the pipe early.
    let _ = std::io::stderr().write_all(err.as_bytes());
    let _ = std::io::stdout().write_all(out.as_bytes());
    ExitCode::from(code)
}

fn log_notes(notes: &[Note]) {
    for note in notes {
        match note {
            Note::UnrecognizedEnv(text) => {
                tracing::warn!("environment-variable" = text.as_str(), "unrecognized environment variable");
            }
            Note::UsedEnv { name, value } => tracing::info!(
                "variable-name" = name.as_str(),
                "variable-value" = value.as_str(),
                "recognized and used environment variable"
            ),
            Note::SpecialEnv { key, value } => {
                tracing::warn!(key = key.as_str(), value = value.as_str(), "cannot set special environment variable")
            }
            Note::Ignored(flag) => {
                tracing::warn!(flag = flag.as_str(), "flag is no longer supported - ignoring");
            }
            Note::Deprecated(warning) => tracing::warn!("{warning}"),
            Note::Renamed { old, new } => tracing::warn!(
                flag = old.as_str(),
                "use-instead" = new.as_str(),
                "flag was removed from etcd 3.7 and still works here"
            ),
            Note::DefaultName(name) => tracing::warn!(
                name = name.as_str(),
                "it isn't recommended to use default name, please set a value for --name. Note that etcd might run \
                 into issue when multiple members have the same default name"
            ),
            Note::NoEffect(flag) => tracing::warn!(flag = flag.as_str(), "flag is accepted and has no effect here"),
            Note::ConfigFile(path) => tracing::info!(
                path = path.as_str(),
                exception = "the flags and variables that etcd lacks still apply",
                "loaded server configuration, other configuration command line flags and environment variables will \
                 be ignored if provided"
            ),
            Note::IgnoredKey { place, key, reason } if place == config::own::COMMAND_LINE => {
                tracing::warn!(flag = key.as_str(), reason = reason.as_str(), "ignored a value of a flag");
            }
            Note::IgnoredKey { place, key, reason } => tracing::warn!(
                place = place.as_str(),
                key = key.as_str(),
                reason = reason.as_str(),
                "ignored a key of the configuration file"
            ),
            Note::IgnoredEnv { name, reason } => tracing::warn!(
                "variable-name" = name.as_str(),
                reason = reason.as_str(),
                "ignored an environment variable"
            ),
            Note::EmptyFile(path) => tracing::warn!(
                path = path.as_str(),
                "the configuration file sets nothing, and etcd's flags and environment variables are ignored: the \
                 member starts with the defaults"
            ),
            Note::DataDirDefault(dir) => {
                tracing::warn!("data-dir" = dir.as_str(), "'data-dir' was empty; using default");
            }
            Note::Raised { flag, to } => tracing::info!("{flag} increased to minimum value: {to:?}"),
            Note::LargeRequests(bytes) => tracing::warn!(
                "max-request-bytes" = bytes,
                "recommended-request-bytes" = config::RECOMMENDED_REQUEST_BYTES,
                "exceeded recommended request limit"
            ),
            Note::RequestsBeyondLog(bytes) => tracing::warn!(
                "max-request-bytes" = bytes,
                "largest-request-bytes" = MAX_DATA_BYTES,
                "requests over the size limit of a log entry are refused, regardless of --max-request-bytes"
            ),
            Note::DetectedHost(host) => {
                tracing::info!(host = host.as_str(), "detected default host for advertise");
            }
            Note::AuthToken(reason) => tracing::error!(reason = reason.as_str(), "cannot use --auth-token"),
            Note::BcryptCost(given) => tracing::warn!(
                "min-cost" = passwords::COSTS.start(),
                "max-cost" = passwords::COSTS.end(),
                "default-cost" = passwords::DEFAULT_COST,
                "given-cost" = given,
                "use default bcrypt cost instead of the invalid given cost"
            ),
        }
    }
}

fn program_name(arg: &str) -> &str {
    Path::new(arg).file_name().and_then(|name| name.to_str()).unwrap_or("lockstepd")
}
