//! The client that a command uses. Its settings come from flags and the environment.

use std::ffi::OsString;
use std::time::Duration;

pub use lockstep_host::client::blocking::{block_on, runtime};
use lockstep_host::client::channel::{Dialing, Failed, connect_to_member};
use lockstep_host::client::credentials::Identity;
pub use lockstep_host::client::{Client, Log, Settings, never};
pub(crate) use lockstep_host::client::{RETRY_PAUSE, is_transient, stream_error};
use lockstep_host::command::CommandLine;
use lockstep_host::net::dialer::Dialer;
use tokio::time::timeout;

use crate::flags::Flags;
use crate::{Context, Failure, code, discovery, login, missing, say_error, security};

/// The default maximum message sizes, as in Go's client.
const SEND_BYTES_MAX: usize = 2 << 20;
const RECEIVE_BYTES_MAX: usize = i32::MAX as usize;

impl CommandLine for Context {
    fn settings(&mut self) -> Result<Settings, Failure> {
        self.settings_without(None)
    }
}

impl Context {
    /// Takes missing flags from the environment, finds the endpoints, and chooses the output format.
    pub(crate) fn settings_without(&mut self, ignored_variable: Option<&str>) -> Result<Settings, Failure> {
        // Scripts for etcd 3.4 set this variable, so it causes no warning.
        let is_v3 = |(name, value): &(OsString, OsString)| name == "ETCDCTL_API" && (value == "3" || value.is_empty());
        let mut environment: Vec<_> = std::env::vars_os().filter(|variable| !is_v3(variable)).collect();
        environment.retain(|(name, _)| ignored_variable.is_none_or(|ignored| name != ignored));
        self.flags.fill_from_environment(&self.inherited, &environment)?;
        let flags = &self.flags;
        if flags.bool("debug") {
            missing::disable();
            flags.show(&self.inherited).iter().for_each(|line| say_error(line));
        }
        for name in ["cert", "key", "cacert"] {
            if flags.changed(name) && flags.bytes(name).is_empty() {
                return Err(Failure::new(code::BAD_ARGS, format!("empty string is passed to --{name} option")));
            }
        }
        let endpoints = discovery::endpoints(flags)?;
        missing::require(endpoints.clone(), origin(flags, &environment));
        let identity = Identity::read(flags, login::OWN)?;
        self.printer.choose(&flags.text("write-out"), flags.bool("hex"))?;
        let positive = |name: &str| Duration::from_nanos(flags.duration(name).max(0) as u64);
        let limit = |name: &str, default| match usize::try_from(flags.int(name)) {
            Ok(bytes @ 1..) => bytes,
            _ => default,
        };
        let (send, take) = (limit("max-request-bytes", SEND_BYTES_MAX), limit("max-recv-bytes", RECEIVE_BYTES_MAX));
        if flags.int("max-recv-bytes") > 0 && flags.int("max-request-bytes") > flags.int("max-recv-bytes") {
            let text = format!("gRPC message recv limit ({take} bytes) must be greater than send limit ({send} bytes)");
            return Err(Failure::new(code::BAD_CONNECTION, text));
        }
        let timeout = Some(positive("dial-timeout")).filter(|timeout| !timeout.is_zero());
        let mut dialing = Dialing {
            dialer: Dialer::for_client(timeout),
            is_tls: false,
            keepalive_time: positive("keepalive-time"),
            keepalive_timeout: positive("keepalive-timeout"),
            keeps_idle_alive: true,
            window_bytes: None,
        };
        dialing.secure(flags, security::OWN, &endpoints)?;
        Ok(Settings {
            endpoints,
            command_timeout: positive("command-timeout"),
            dialing,
            identity,
            send_bytes_max: send,
            receive_bytes_max: take,
            report: missing::warn,
        })
    }
}

/// The setting that has named the endpoints. A flag beside its variable would be refused.
fn origin(flags: &Flags, environment: &[(OsString, OsString)]) -> &'static str {
    match environment.iter().find(|(name, _)| name == "ETCDCTL_ENDPOINTS") {
        _ if !flags.bytes("discovery-srv").is_empty() => "--discovery-srv",
        Some((_, value)) if !value.is_empty() => "ETCDCTL_ENDPOINTS",
        _ => "--endpoints",
    }
}

/// Tries to connect once. Where nobody listens, this fails at once, whereas a call waits for a server until its
/// deadline.
pub(crate) async fn connect(settings: &Settings, endpoint: &str) -> Result<(), String> {
    let connected = timeout(settings.command_timeout, connect_to_member(&settings.dialing, endpoint)).await;
    connected.map_err(|_| "no answer".to_owned())?.map(drop).map_err(reason)
}

/// The reason for a failed connection, without the parts that are the same for all of them.
fn reason(failed: Failed) -> String {
    let error = failed.error.trim_start_matches("transport: ").trim_start_matches("Error while dialing: ");
    failed.tls.unwrap_or_else(|| error.to_owned())
}
