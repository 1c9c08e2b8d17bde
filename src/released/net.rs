//! Addresses and connections, for the server and for clients. See also [`lockstep_host::net`].

/// Accepts connections.
pub mod acceptor {
    pub use lockstep_host::net::acceptor::{Accepted, Acceptor, TLS_CLIENT, TLS_HANDSHAKE};
}

/// Opens connections.
pub mod dialer {
    pub use lockstep_host::net::dialer::{Address, Dialer, Error, Socket};
}

#[doc(hidden)]
pub mod http1 {
    pub use lockstep_host::net::http1::{Connection, read_body};
}

/// The members of a new cluster, as `--initial-cluster` lists them, with etcd's checks and errors.
pub mod initial_cluster {
    pub use lockstep_host::net::initial_cluster::{
        Bootstrap, BootstrapMember, address_of, bootstrap_of, build, check_duplicates, check_equal, parse,
    };
}

/// A connection whose reads and writes have time limits.
pub mod limited {
    pub use lockstep_host::net::limited::Limited;
}

#[doc(hidden)]
pub mod port {
    pub use lockstep_host::net::port::reserve;
}

/// Looks up the hosts and ports of a service in DNS (SRV records), and all names of an address.
pub mod srv {
    pub use lockstep_host::net::srv::{Record, is_domain_name, lookup};

    /// DNS messages (RFC 1035): a query for SRV or PTR records, and the response to it.
    pub mod message {
        pub use lockstep_host::net::srv::message::{Failure, Query, Record, UDP_BYTES_MAX, is_truncated};
    }

    /// `/etc/resolv.conf`: which DNS servers to ask, how, and in which domains to search.
    pub mod resolv_conf {
        pub use lockstep_host::net::srv::resolv_conf::ResolvConf;
    }
}

/// A connection: a TCP or Unix socket, with or without TLS.
pub mod stream {
    pub use lockstep_host::net::stream::Stream;
}

/// TLS for listeners and for outgoing connections, with the meaning of etcd's flags.
pub mod tls {
    pub use lockstep_host::net::tls::{
        Certificate, Client, ClientSettings, Details, LoadedCertificate, Protocol, Reload, Server, ServerSettings,
        Settings, TlsStream, date, now_s,
    };

    /// What a certificate says: names, dates and purposes.
    pub mod certificate {
        pub use lockstep_host::net::tls::certificate::{Certificate, hexadecimal};
    }

    /// The client's side of TLS, for connections to members and to other servers.
    pub mod client {
        pub use lockstep_host::net::tls::client::Client;
    }

    /// Everything that a certificate says, for people who read it, and for renewals.
    pub mod details {
        pub use lockstep_host::net::tls::details::{Details, Extension, File, KeyKind, Name, RevocationList, Revoked};
    }

    /// Verifies a certificate file without a connection, by the rules that the other side of a connection would apply.
    pub mod dry_run {
        pub use lockstep_host::net::tls::dry_run::{Role, check_syntax, verify};
    }

    /// Reads PEM files as people have them: with Windows line ends, a byte-order mark, indented, in UTF-16, or with
    /// other text and other blocks around the wanted ones.
    pub mod pem {
        pub use lockstep_host::net::tls::pem::{private_key, public_key};
    }

    /// Self-signed certificates, as `--auto-tls` and `--peer-auto-tls` use them.
    pub mod self_signed {
        pub use lockstep_host::net::tls::self_signed::files;
    }

    /// The server's side of TLS: one for each listener, or one for several listeners with the same settings.
    pub mod server {
        pub use lockstep_host::net::tls::server::Server;
    }

    /// The values of etcd's flags for TLS, and the versions and cipher suites that they select.
    pub mod settings {
        pub use lockstep_host::net::tls::settings::{ClientSettings, ServerSettings, Settings};
    }

    /// An encrypted connection.
    pub mod stream {
        pub use lockstep_host::net::tls::stream::{Protocol, TlsStream};
    }
}

/// URLs as etcd accepts them.
pub mod url {
    pub use lockstep_host::net::url::{RawUrl, Scheme, Url, check_bind, check_host, parse_list, strings};
}
