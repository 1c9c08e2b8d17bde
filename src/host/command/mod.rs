//! From the flags of a command to its client.
//!
//! ```text
//! environment   takes missing flags from `ETCDCTL_*`
//! login         the flags for users, and prompts for passwords
//! security      the flags for TLS
//! open          opens the client
//! ```

mod environment;
pub mod login;
mod open;
pub mod security;

use std::io::Write;

pub use self::open::CommandLine;
pub use crate::client::failure::{Failure, code};

/// Writes a line to standard error.
pub fn say_error(line: &str) {
    say_error_bytes(format!("{line}\n").as_bytes());
}

/// Writes to standard error.
pub fn say_error_bytes(bytes: &[u8]) {
    let _ = std::io::stderr().lock().write_all(bytes);
}
