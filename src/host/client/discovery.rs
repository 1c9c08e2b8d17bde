//! The endpoints of a cluster in DNS, for `--discovery-srv`.

use crate::net::srv::{self, Record};

/// An endpoint, and the record in which it was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// A URL. It begins with `https` if the record says that the endpoint uses TLS.
    pub endpoint: String,
    pub record: Record,
}

/// Returns the endpoints in the records of `domain`, first those with TLS. `name` is the value of
/// `--discovery-srv-name`. It is an error only if there are neither records for endpoints with TLS nor for those
/// without.
pub async fn discover(domain: &str, name: &str) -> Result<Vec<Found>, String> {
    let suffix = if name.is_empty() { String::new() } else { format!("-{name}") };
    let secure = srv::lookup(&format!("etcd-client-ssl{suffix}"), domain).await;
    let insecure = srv::lookup(&format!("etcd-client{suffix}"), domain).await;
    if let (Err(secure), Err(insecure)) = (&secure, &insecure) {
        return Err(format!("dns lookup errors: {secure} and {insecure}"));
    }
    let mut all = Vec::new();
    for (scheme, records) in [("https", secure), ("http", insecure)] {
        let found =
            |record: Record| Found { endpoint: format!("{scheme}://{}:{}", record.target, record.port), record };
        all.extend(records.unwrap_or_default().into_iter().map(found));
    }
    Ok(all)
}
