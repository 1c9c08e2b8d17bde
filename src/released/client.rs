//! A client of etcd's API: endpoints and failover, timeouts, retries, and the error texts of etcd's Go client. See also
//! [`lockstep_host::client`].

pub use lockstep_host::client::{
    Channel, Client, Log, RETRY_PAUSE, Retry, Settings, cluster, final_text, is_transient, kv, lease, maintenance,
    never, stream_error,
};

#[doc(hidden)]
pub mod blocking {
    pub use lockstep_host::client::blocking::runtime;
}

/// Opens a gRPC channel to one endpoint, with the error texts of Go's client.
pub mod channel {
    pub use lockstep_host::client::channel::{Closed, Dialing, Failed, Security, Trouble, connect, connect_once};
}

/// Locks and elections, compatible with etcd's client libraries.
pub mod concurrency {
    pub use lockstep_host::client::concurrency::{Contender, observe};
}

/// The credentials of a client: a user with a password, and the token that is sent with every call.
pub mod credentials {
    pub use lockstep_host::client::credentials::{Identity, NOT_ENABLED, Token, needs_login};
}

/// The endpoints of a cluster in DNS, for `--discovery-srv`.
pub mod discovery {
    pub use lockstep_host::client::discovery::{Found, discover};
}

/// One HTTP request to one endpoint, with the error texts of Go's client.
pub mod http {
    pub use lockstep_host::client::http::{
        Body, Connector, Endpoint, Failure, Proxy, Request, Response, keep_alive, reason,
    };
}

/// The warning that etcd's Go client prints for each failed attempt, with Go's names of status codes.
pub mod warning {
    pub use lockstep_host::client::warning::{Connected, Log, Peer, rpc_error, warning};
}

/// Watches that behave like those of etcd's Go client.
pub mod watch {
    pub use lockstep_host::client::watch::{Watched, Watches, require_leader};
}
