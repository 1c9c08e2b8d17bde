//! The settings of sockets and of their connections.

use std::time::Duration;

use super::Config;
use crate::connection::listen::SocketOptions;
use crate::connection::serve::ServeOptions;

impl From<&Config> for SocketOptions {
    fn from(config: &Config) -> SocketOptions {
        SocketOptions { reuse_port: config.socket_reuse_port }
    }
}

impl ServeOptions {
    pub fn new(config: &Config, max_connections: usize) -> ServeOptions {
        let [interval, timeout, min_time] =
            [config.grpc_keepalive_interval_ms, config.grpc_keepalive_timeout_ms, config.grpc_keepalive_min_time_ms]
                .map(Duration::from_millis);
        ServeOptions {
            max_concurrent_streams: config.max_concurrent_streams,
            certificates_name_users: config.client_tls.client_cert_auth,
            ..ServeOptions::with_pings(max_connections, interval, timeout, min_time)
        }
    }
}
