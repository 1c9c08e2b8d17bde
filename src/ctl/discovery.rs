//! `--discovery-srv`: finds the endpoints of a cluster in DNS.

use lockstep_host::client::discovery::discover;
use lockstep_host::net::dialer::without_user;

use crate::client::block_on;
use crate::flags::Flags;
use crate::{Failure, code, say_error};

/// Returns the endpoints in the DNS records of `--discovery-srv`. Without this flag, or if all of them are ignored,
/// returns the values of `--endpoints`.
pub(crate) fn endpoints(flags: &Flags) -> Result<Vec<String>, Failure> {
    let domain = flags.text("discovery-srv");
    if !domain.is_empty() {
        let found = discovered(&domain, &flags.text("discovery-srv-name"), flags.bool("insecure-discovery"));
        let found = found.map_err(|why| Failure::new(code::ERROR, why))?;
        if !found.is_empty() {
            return Ok(found);
        }
    }
    Ok(given(flags).iter().map(|endpoint| endpoint.trim().to_owned()).collect())
}

/// Returns the values of `--endpoints`, without users and passwords, so that no message repeats them.
pub(crate) fn given(flags: &Flags) -> Vec<String> {
    flags.list("endpoints").iter().map(|endpoint| without_user(endpoint)).collect()
}

/// Returns the endpoints in the records of `domain`. Unless `accepts_insecure` is set, ignores those without TLS, and
/// says so.
pub(crate) fn discovered(domain: &str, name: &str, accepts_insecure: bool) -> Result<Vec<String>, String> {
    let found = block_on(discover(domain, name))?;
    let mut found: Vec<String> = found.into_iter().map(|found| found.endpoint).collect();
    found.retain(|endpoint| {
        let is_used = accepts_insecure || endpoint.starts_with("https:");
        if !is_used {
            say_error(&format!("ignoring discovered insecure endpoint {endpoint:?}"));
        }
        is_used
    });
    Ok(found)
}
