//! Earlier paths below `lockstep::server`.

pub mod authority;

pub use lockstep_host::os::disk;
pub use lockstep_server::auth::{caller, login_limits, passwords, tokens};
pub use lockstep_server::connection::listen;
pub use lockstep_server::jobs::compactor;
pub use lockstep_server::pool::{self as threads, workers};
pub use lockstep_server::start::{certificates, signals, systemd};
pub use lockstep_server::telemetry::{log_file, request_text, traces};
pub use lockstep_server::v2::v2v3;
pub use lockstep_server::wire::raw;
pub use lockstep_server::{connection, discovery, jobs, node};

pub mod api {
    pub use lockstep_server::api::*;
    pub use lockstep_server::connection::direct;
    pub use lockstep_server::connection::limits::exhausted;
}

pub mod backups {
    pub use lockstep_host::os::backup_dir::{list, newest_of};
    pub use lockstep_server::jobs::backups::*;
}

pub mod http {
    pub use lockstep_server::http::log_level as config;
    pub use lockstep_server::http::*;

    pub mod gateway {
        pub use lockstep_host::golang::json_scan as scan;
        pub use lockstep_server::http::gateway::*;
    }

    pub mod v2 {
        pub use lockstep_server::v2::{auth, print, read_body};

        pub mod form {
            pub use lockstep_host::golang::unescape_url as unescape;
            pub use lockstep_server::v2::form::*;
        }
    }
}

pub mod log {
    pub use lockstep_server::telemetry::log::*;

    pub fn errno_text(error: &std::io::Error) -> String {
        lockstep_host::os::errno_text(error)
    }
}

pub mod metrics {
    pub use lockstep_server::telemetry::metrics::calls::MethodMetrics;
    pub use lockstep_server::telemetry::metrics::*;
}

pub mod peer {
    pub use lockstep_server::peer::{Chunks as Pieces, *};
}
