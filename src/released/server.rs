//! One member with a real clock, real sockets and real files.

#[doc(hidden)]
pub use crate::os::disk;
#[doc(hidden)]
pub use crate::released::wrappers::authority;
#[doc(hidden)]
pub use crate::server::connection::listen;
#[doc(hidden)]
pub use crate::server::jobs::compactor;
#[doc(hidden)]
pub use crate::server::threads::workers;
pub use lockstep_server::start::run;

#[doc(hidden)]
pub mod api {
    pub use lockstep_server::api::{
        Permit, Services, as_grpc_go, layered, max_message_bytes, services, too_many_requests,
    };
    pub use lockstep_server::connection::limits::exhausted;

    pub mod auth {
        pub use lockstep_server::api::auth::Auth;
    }

    pub mod direct {
        pub use lockstep_server::connection::direct::{Call, Direct};
    }

    pub mod watch {
        pub use lockstep_server::api::watch::{Frame, WatchMemory, WatchServer, WatchStream};
    }
}

#[doc(hidden)]
pub mod backups {
    pub use lockstep_host::os::backup_dir::{list, newest_of};
    pub use lockstep_server::jobs::backups::{Backup, Backups, Error, Schedule};
}

#[doc(hidden)]
pub mod caller {
    pub use lockstep_server::auth::caller::{Caller, Client, Source};
}

#[doc(hidden)]
pub mod certificates {
    pub use lockstep_server::start::certificates::Certificates;
}

/// Reads flags, variables and files.
pub mod config {
    #[doc(hidden)]
    pub use crate::net::url as urls;
    #[doc(hidden)]
    pub use lockstep_server::config::{
        Bootstrap, BootstrapMember, FlagSet, Gates, RECOMMENDED_REQUEST_BYTES, Scheme, Url, Work,
    };
    pub use lockstep_server::config::{Config, Failed, Loaded, Note, Stop, load};

    #[doc(hidden)]
    pub mod cluster {
        pub use lockstep_host::net::initial_cluster::{Bootstrap, BootstrapMember, bootstrap_of};
        pub use lockstep_server::config::cluster::{bootstrap, fill_defaults, join, peers_to_ask};
    }

    #[doc(hidden)]
    pub mod defs {
        pub use lockstep_server::config::defs::{
            SECTIONS, Section, by_name, deprecation, find, former_names, is_forgotten, present_name,
        };
    }

    #[doc(hidden)]
    pub mod discovery {
        pub use lockstep_server::config::discovery::{Discovery, Service, UrlService, check, check_fallback, has_url};
    }

    #[doc(hidden)]
    pub mod file {
        pub use lockstep_server::config::file::{locate, parse, read};
    }

    #[doc(hidden)]
    pub mod flags {
        pub use lockstep_server::config::flags::{FlagDef, FlagSet, Kind, Note, Place, Status, Stop, env_name};
    }

    #[doc(hidden)]
    pub mod gates {
        pub use lockstep_server::config::gates::{GATES, Gate, Gates, Here, Stage, check, parse};
    }

    #[doc(hidden)]
    pub mod help {
        pub use lockstep_server::config::help::{flags, usage, version};
    }

    #[doc(hidden)]
    pub mod proxy {
        pub use lockstep_server::config::proxy::{Mode, ProxyFlags, advertised};
    }

    #[doc(hidden)]
    pub mod tls {
        pub use lockstep_server::config::tls::{TlsFlags, check};
    }

    #[doc(hidden)]
    pub mod value {
        pub use lockstep_host::golang::parse_duration as parse_duration_ns;
        pub use lockstep_server::config::value::{check, parse_bool, parse_i64, parse_u64, same};
    }
}

#[doc(hidden)]
pub mod connection {
    pub use crate::server::api::direct;

    pub mod accept {
        pub use lockstep_server::connection::accept::accept_all;
    }

    pub mod app {
        pub use lockstep_server::connection::app::{App, Pings};
    }

    pub mod early {
        pub use lockstep_server::connection::early::{Early, has_request};
    }

    pub mod kind {
        pub use lockstep_server::connection::kind::unknown_service;
    }

    pub mod limits {
        pub use lockstep_server::connection::limits::{Account, Answer, CONNECTION_STREAMS, Stream, exhausted};
    }

    pub mod listen {
        pub use lockstep_server::connection::listen::{
            Announcement, Listener, ServeOptions, SocketFile, SocketOptions, serve,
        };
    }

    pub mod serve {
        pub use lockstep_server::connection::serve::{ServeOptions, Upgrading, serve};
    }
}

#[doc(hidden)]
pub mod discovery {
    pub use lockstep_server::discovery::{Error, find_members, find_peers};
}

#[doc(hidden)]
pub mod http {
    pub use crate::server::http::log_level as config;
    pub use lockstep_server::http::{
        AlarmType, Answer, Health, fallback, guarded, host_checked, is_grpc, only, only_grpc, plain, router,
    };

    pub mod access {
        pub use lockstep_server::http::access::{Access, refuse_named};
    }

    pub mod backups {
        pub use lockstep_server::http::backups::router;
    }

    pub mod debug {
        pub use lockstep_server::http::debug::{pprof, vars};
    }

    pub mod gateway {
        pub use crate::golang::json_scan as scan;
        pub use lockstep_server::http::gateway::router;

        pub mod decode {
            pub use lockstep_server::http::gateway::decode::decode;
        }

        pub mod encode {
            pub use lockstep_server::http::gateway::encode::{encode, string};
        }

        pub mod routes {
            pub use lockstep_server::http::gateway::routes::ROUTES;
        }
    }

    pub mod health {
        pub use lockstep_server::http::health::health_page;
    }

    pub mod log_level {
        pub use lockstep_server::http::log_level::router;
    }

    pub mod metrics {
        pub use lockstep_server::http::metrics::router;
    }

    pub mod v2 {
        pub use lockstep_server::v2::read_body;

        pub mod auth {
            pub mod records {
                pub use lockstep_server::v2::auth::records::{Conflict, GUEST, List, Permissions, ROOT, Role, User};
            }
        }

        pub mod form {
            pub use lockstep_host::golang::unescape_url as unescape;
            pub use lockstep_server::v2::form::{Form, is_form};
        }

        pub mod print {
            pub use lockstep_server::v2::print::{Listing, Nodes, error, event};
        }
    }
}

#[doc(hidden)]
pub mod jobs {
    pub mod backups {
        pub use lockstep_server::jobs::backups::{Backup, Backups, Error, Schedule};
    }

    pub mod compactor {
        pub use lockstep_server::jobs::compactor::{Retention, run};
    }
}

#[doc(hidden)]
pub mod log {
    pub use crate::released::wrappers::errno_text;
    pub use lockstep_server::telemetry::log::{
        FATAL, LogConfig, LogFormat, LogLevel, LogOutput, RAFT, flush, init, json, queue_panics, set_level,
    };
}

#[doc(hidden)]
pub mod log_file {
    pub use lockstep_server::telemetry::log_file::{LogFile, Rotation, Trouble};
}

#[doc(hidden)]
pub mod login_limits {
    pub use lockstep_server::auth::login_limits::{LoginLimits, MAX_ADDRESSES, address_of};
}

#[doc(hidden)]
pub mod metrics {
    pub use lockstep_server::telemetry::metrics::Metrics;
    pub use lockstep_server::telemetry::metrics::calls::MethodMetrics;

    pub mod calls {
        pub use lockstep_server::telemetry::metrics::calls::{Calls, MethodMetrics};
    }

    pub mod requests {
        pub use lockstep_server::telemetry::metrics::requests::{Op, Requests};
    }

    pub static METRICS: std::sync::LazyLock<Metrics> =
        std::sync::LazyLock::new(|| Metrics::clone(&lockstep_server::telemetry::process::METRICS));
}

#[doc(hidden)]
pub mod node {
    pub use lockstep_server::node::{Consistency, Encoded, Node};

    pub mod threads {
        pub use lockstep_server::node::threads::{
            Fatal, Inbox, Mailbox, MemberThreads, Pace, RealClock, WaitForSpace, mailbox,
        };
    }
}

#[doc(hidden)]
pub mod passwords {
    pub use lockstep_server::auth::passwords::{COSTS, DEFAULT_COST, HashError, hash, is_correct};
}

#[doc(hidden)]
pub mod peer {
    pub use lockstep_server::peer::{
        Chunks, Chunks as Pieces, ClusterError, Config, DEFAULT_MAX_MESSAGE_BYTES, Handler, HashError, HashFuture,
        Latency, LeaseAnswer, LeaseClient, LeaseError, LeaseFuture, LeaseQuestion, Listener, PeerHash, PeerReport,
        PeerStats, PeerUrl, PromoteAnswer, PromoteFuture, RemoteCluster, RemoteMember, Taking, Timeouts,
        TransferReport, Transport, UrlError, V2StoreFuture, Versions, Wanted, get_cluster_from_peers, get_hash_kv,
        get_version, has_downgrades, promote,
    };

    pub mod client {
        pub use lockstep_server::peer::client::{
            ClusterError, RemoteCluster, RemoteMember, Versions, get_cluster_from_peers, get_version, has_downgrades,
        };
    }

    pub mod codec {
        pub use lockstep_host::net::peer_codec::{
            DecodeError, Decoder, Encoder, MessageDecoder, MsgAppV2Decoder, MsgAppV2Encoder, decode_message,
            encode_framed, is_link_heartbeat, link_heartbeat,
        };
    }
}

#[doc(hidden)]
pub mod raw {
    pub use lockstep_server::wire::raw::Raw;
}

#[doc(hidden)]
pub mod request_text {
    pub use lockstep_server::telemetry::request_text::text;
}

#[doc(hidden)]
pub mod signals {
    pub use lockstep_server::start::signals::{Signals, end_by_signal, end_process};
}

/// From the arguments of a process to its exit code.
pub mod start {
    pub use lockstep_server::start::{main, main_of};
}

#[doc(hidden)]
pub mod systemd {
    pub use lockstep_server::start::systemd::{Systemd, WAITING};
}

#[doc(hidden)]
pub mod threads {
    pub mod workers {
        pub use lockstep_server::pool::workers::Workers;
    }
}

#[doc(hidden)]
pub mod tokens {
    pub use lockstep_server::auth::tokens::{AssignError, Owner, Refusal, Settings, Tokens};

    pub mod claims {
        pub use lockstep_server::auth::tokens::claims::{Claims, Unverified, encode};
    }

    pub mod jwt {
        pub use lockstep_server::auth::tokens::jwt::Keys;
    }
}

#[doc(hidden)]
pub mod traces {
    pub use lockstep_server::released::is_on;
    pub use lockstep_server::telemetry::process::start_tracing as start;
    pub use lockstep_server::telemetry::traces::{Exporter, MAX_SAMPLING_RATE, Parent, Settings, Span};

    pub mod calls {
        pub use lockstep_server::released::record;
        pub use lockstep_server::telemetry::traces::calls::{LocalAddress, carry, current};
    }

    pub mod context {
        pub use lockstep_server::telemetry::traces::context::{SAMPLED, TraceParent, trace_state};
    }

    pub mod messages {
        pub use lockstep_server::telemetry::traces::messages::{
            AnyValue, Attribute, EXPORT_PATH, Event, ExportRequest, ExportResponse, FAILED, INTERNAL, KNOWS_PARENT,
            PartialSuccess, REMOTE_PARENT, Resource, ResourceSpans, SERVER, Scope, ScopeSpans, SpanRecord, Status,
            Value,
        };
    }

    pub mod passage {
        pub use lockstep_server::released::{applied, committed, recorded, synced};
        pub use lockstep_server::telemetry::traces::passage::Proposal;
    }

    pub mod requests {
        pub use lockstep_server::telemetry::traces::requests::{proposal, range, readonly_txn, renewals};
    }
}

#[doc(hidden)]
pub mod v2v3 {
    pub use lockstep_server::v2::v2v3::{EventStream, V3Keys};

    pub mod layout {
        pub use lockstep_server::v2::v2v3::layout::Layout;
    }
}
