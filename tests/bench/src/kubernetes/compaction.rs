//! The latency of a light client before and during a compaction.
//!
//! Beside the client, a probe syncs a file of its own on the same disk, at the same rate. If the probe is as slow as
//! the slowest request at that moment, the request has waited for the disk or the machine, and not for the server.

use super::api_server::{ApiServer, Resource};
use super::objects::Objects;
use super::{Latencies, Plan};
use crate::servers::Cluster;
use crate::streams::{Figures, on_this_thread};
use crate::usage::await_calm_disk;
use futures_util::future::try_join;
use std::cell::Cell;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::time::sleep_until;

const INTERVAL: Duration = Duration::from_millis(10);
/// The client runs at least this long, because the p99 of a few requests means little.
const LEAST_TIME: Duration = Duration::from_secs(10);

/// From the time at which a request or an fsync was due, to its end.
type Span = Range<Instant>;

pub fn figures(plan: &Plan, cluster: &Cluster) -> Result<Figures, String> {
    await_calm_disk(cluster.dir())?;
    let is_done = AtomicBool::new(false);
    let (renewed, synced) = std::thread::scope(|scope| {
        let probe = scope.spawn(|| probe(&cluster.dir().join("probe"), &is_done));
        let renewed = on_this_thread(async {
            let server = ApiServer::connect(&cluster.endpoints(), 1).await?.remove(0);
            let (lease, revision) = (plan.resource(Objects::leases(), 1), server.revision().await?);
            let usual = renew_during(&server, &lease, async { Ok(()) }).await?;
            Ok((usual, renew_during(&server, &lease, server.compact(revision, true)).await?))
        });
        is_done.store(true, Ordering::Relaxed);
        (renewed, probe.join().expect("the probe does not panic"))
    });
    let ((usual, during), synced) = (renewed?, synced.map_err(|why| format!("probe the disk: {why}"))?);
    let synced_in = |span: Span| synced.iter().filter(move |sync| sync.start < span.end && span.start < sync.end);
    let whole = during[0].start..during[during.len() - 1].end;
    let slowest = during.iter().max_by_key(|span| span.end - span.start).expect("a request");
    Ok(vec![
        ("p99 of a light client, ms", quantile_ms(&usual, 0.99)),
        ("the same during a compaction, ms", quantile_ms(&during, 0.99)),
        ("p99 of the disk's probe meanwhile, ms", quantile_ms(synced_in(whole), 0.99)),
        ("the slowest request meanwhile, ms", quantile_ms([slowest], 1.0)),
        ("the probe's slowest fsync during that request, ms", quantile_ms(synced_in(slowest.clone()), 1.0)),
    ])
}

/// Renews one node lease until the work is done.
async fn renew_during(
    server: &ApiServer,
    lease: &Resource,
    work: impl Future<Output = Result<(), String>>,
) -> Result<Vec<Span>, String> {
    let (is_done, started) = (Cell::new(false), Instant::now());
    let renew = async {
        let (mut due, mut spans) = (started, Vec::new());
        while !is_done.get() || due < started + LEAST_TIME {
            sleep_until(due.into()).await;
            server.put(lease, 0, 0, due).await?;
            spans.push(due..Instant::now());
            due += INTERVAL;
        }
        Ok(spans)
    };
    Ok(try_join(renew, async { work.await.map(|()| is_done.set(true)) }).await?.0)
}

fn probe(path: &Path, is_done: &AtomicBool) -> io::Result<Vec<Span>> {
    let (file, mut due, mut spans) = (File::create(path)?, Instant::now(), Vec::new());
    while !is_done.load(Ordering::Relaxed) {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        file.write_all_at(&[7; 300], 0)?;
        file.sync_data()?;
        spans.push(due..Instant::now());
        due += INTERVAL;
    }
    Ok(spans)
}

fn quantile_ms<'a>(spans: impl IntoIterator<Item = &'a Span>, quantile: f64) -> f64 {
    let latencies = Latencies::default();
    spans.into_iter().for_each(|span| latencies.record_time(span.end - span.start));
    latencies.quantile_ms(quantile)
}
