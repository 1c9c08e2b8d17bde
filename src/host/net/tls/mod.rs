//! TLS for listeners and for outgoing connections, with the meaning of etcd's flags.
//!
//! A [`Server`] and a [`Client`] are made from the values of flags. They read their files when they are made and on
//! `reload()`. Each handshake uses the newest files that could be read; open connections stay, unless they are revoked.
//!
//! ```text
//! settings        the values of the flags; versions and cipher suites
//! server          accepts connections
//! tickets         lets clients resume their sessions
//! client          opens connections
//! stream          an encrypted connection
//! reload          settings and files as one value that can be replaced
//! revocation      ends a connection whose certificate was revoked
//! material        the certificates, keys and revoked serial numbers in the files
//! pem             PEM files, with explanations of what is wrong with them
//! certificate     names, dates and purposes of one certificate
//! details         everything else that a certificate says
//! verifier        decides which certificates are accepted
//! chain           Go's rules for chains of certificates
//! names           Go's rules for host names and for the text of names
//! signature       public keys and their signatures
//! hello           clients that send an invalid server name
//! dry_run         verifies certificate files without a connection
//! address         compares a member's address with its certificate
//! peer_port       whether clients are kept off the peer port
//! protection      flags that ask for protection, but would have no effect
//! errors          the error texts of handshakes
//! self_signed     certificates for `--auto-tls`
//! ```

mod address;
pub mod certificate;
mod chain;
pub mod client;
pub mod details;
pub mod dry_run;
mod errors;
mod hello;
mod material;
mod names;
pub mod peer_port;
pub mod pem;
pub mod protection;
mod reload;
mod revocation;
pub mod self_signed;
pub mod server;
pub mod settings;
mod signature;
pub mod stream;
mod tickets;
mod verifier;

pub use certificate::Certificate;
pub use client::{Client, Nameless};
pub use details::Details;
pub use material::{LoadedCertificate, date, now_s};
pub use reload::{Epoch, HasEpoch, Reload};
pub use server::Server;
pub use settings::{ClientSettings, ServerSettings, Settings};
pub use stream::{Protocol, TlsStream};
