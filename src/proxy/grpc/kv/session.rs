//! The lease to which the keys of a proxy belong, for [`Leasing`]. If the proxy fails, the lease expires, and others
//! can write these keys again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockstep_host::client::lease::{TTL_DEFAULT_S, keep_alive};
use lockstep_host::client::watch::Watches;
use lockstep_host::client::{Client, never};
use lockstep_proto::etcdserverpb::WatchCreateRequest;
use tokio::time::sleep;
use tracing::warn;

use super::leasing::Leasing;

const PAUSE: Duration = Duration::from_secs(1);

/// Keeps the proxy able to own keys.
pub(crate) async fn keep(leasing: Arc<Leasing>, client: Client) {
    let mut reported = String::new();
    loop {
        if let Err(error) = run(&leasing, &client).await
            && error != reported
        {
            warn!(error, "the proxy owns no keys at the moment; all reads go to the members");
            reported = error;
        }
        leasing.begin(0);
        sleep(PAUSE).await;
    }
}

/// Returns when the lease has ended, or when changes may have been missed.
async fn run(leasing: &Arc<Leasing>, client: &Client) -> Result<(), String> {
    // A renewal is requested after the response to the previous one. So this time is always before the last renewal,
    // and the lease lasts at least until the TTL has passed from then on.
    let mut renewed = Instant::now();
    let granted = client.lease_grant_until(never(), TTL_DEFAULT_S).await?;
    let start_revision = granted.header.map_or(0, |header| header.revision) + 1;
    let (key, end) = leasing.watched();
    let request = WatchCreateRequest { key: key.into(), range_end: end.into(), start_revision, ..Default::default() };
    let watches = Watches::of(client);
    let mut changes = watches.watch(request);
    let mut renewals = keep_alive(client, granted.id);
    leasing.begin(granted.id);
    loop {
        tokio::select! {
            renewal = renewals.recv() => {
                let renewal = renewal.ok_or("the lease has expired")?;
                let ttl = Duration::from_secs(u64::try_from(renewal.ttl).unwrap_or(0));
                leasing.extend(renewed + ttl);
                renewed = Instant::now();
            }
            change = changes.recv() => {
                let change = change.ok_or("the watch has ended")?;
                if let Some(error) = change.error {
                    return Err(error);
                }
                for owner in change.events.iter().filter_map(|event| event.kv.clone()) {
                    let leasing = leasing.clone();
                    tokio::spawn(async move { leasing.changed(&owner).await });
                }
            }
        }
    }
}
