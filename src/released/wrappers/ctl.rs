//! Earlier items of `lockstep::ctl` and `lockstep::offline`.

use std::time::{SystemTime, UNIX_EPOCH};

use lockstep_ctl::commands::snapshot::RestoreProgress;
use lockstep_ctl::offline::restore::{Event, Request};

/// The text with which 0.1.0 refused data with users. Nothing returns it any more.
pub const NO_AUTH: &str = "users and roles are not supported yet: start an etcd on this data, run `etcdctl auth \
     disable`, and stop it with SIGTERM and import its directory, or restore a snapshot of it";

#[derive(Default)]
pub struct Shown(RestoreProgress);

impl Shown {
    pub fn tell(&mut self, request: &Request, event: Event<'_>) {
        self.0.report(request, event);
    }
}

pub fn now_epoch() -> String {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64().to_string()
}

/// Connections without TLS.
pub mod dial {
    use std::sync::{Mutex, PoisonError};
    use std::time::Duration;

    use lockstep_host::client::channel;
    use lockstep_host::golang::quote;
    use lockstep_host::net::dialer::{self, Dialer, Socket};
    pub use lockstep_host::os::errno_text;
    use tonic::transport::Channel;

    #[derive(Clone, Debug, PartialEq, Eq)]
    pub enum Address {
        Tcp(String),
        Unix(String),
    }

    #[derive(Clone, Debug)]
    pub struct Dialing {
        pub timeout: Option<Duration>,
        pub keepalive_time: Duration,
        pub keepalive_timeout: Duration,
    }

    impl Address {
        pub fn of(endpoint: &str) -> Address {
            match dialer::Address::of(endpoint, false) {
                // It is dialed as it stands, and refused there.
                dialer::Address { is_tls: true, .. } => Address::Tcp(endpoint.to_owned()),
                dialer::Address { socket: Socket::Tcp(text), .. } => Address::Tcp(text),
                dialer::Address { socket: Socket::Unix(path), .. } => Address::Unix(path),
            }
        }

        pub fn shown(&self) -> &str {
            match self {
                Address::Tcp(text) => text.split_once("://").map_or(text, |(_, rest)| rest),
                Address::Unix(path) => path,
            }
        }
    }

    pub async fn connect(dialing: &Dialing, address: Address, last_error: &Mutex<String>) -> Channel {
        let dialing = channel::Dialing {
            dialer: Dialer { timeout: dialing.timeout, ..Dialer::default() },
            is_tls: false,
            keepalive_time: dialing.keepalive_time,
            keepalive_timeout: dialing.keepalive_timeout,
            keeps_idle_alive: true,
            window_bytes: None,
        };
        let endpoint = match address {
            Address::Tcp(text) => text,
            Address::Unix(path) => format!("unix://{path}"),
        };
        let mut pause = Duration::from_secs(1);
        loop {
            let text = match channel::connect_once(&dialing, &endpoint).await {
                Ok((channel, _)) => return channel,
                Err(failed) => format!("connection error: desc = {}", quote(failed.error.as_bytes())),
            };
            *last_error.lock().unwrap_or_else(PoisonError::into_inner) = text;
            tokio::time::sleep(pause).await;
            pause = pause.mul_f64(1.6).min(Duration::from_secs(120));
        }
    }
}
