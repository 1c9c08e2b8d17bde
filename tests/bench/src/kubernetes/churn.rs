//! Whether memory and the store's file level off: objects are updated, deleted and created at a fixed rate, and the
//! history is compacted as an API server does it, up to the revision of the compaction before.

use super::Plan;
use super::api_server::ApiServer;
use super::costs::VALUE_BYTES;
use super::objects::Objects;
use crate::compare::Side;
use crate::load::step;
use crate::metrics::Metrics;
use crate::streams::{Figures, on_this_thread};
use futures_util::future::try_join_all;
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

const KEYS: usize = 20_000;
/// After each pause, this many objects are written. The first is deleted, and created again.
const AT_ONCE: usize = 20;
const PAUSE: Duration = Duration::from_millis(40);
const COMPACTIONS_IN_A_PART: u32 = 5;
const PARTS: [[&str; 3]; 6] = [
    ["RSS after 1/6 of the time, MiB", "one store after 1/6, MB", "highest packed size after 1/6, MB"],
    ["RSS after 2/6, MiB", "one store after 2/6, MB", "highest packed size after 2/6, MB"],
    ["RSS after 3/6, MiB", "one store after 3/6, MB", "highest packed size after 3/6, MB"],
    ["RSS after 4/6, MiB", "one store after 4/6, MB", "highest packed size after 4/6, MB"],
    ["RSS after 5/6, MiB", "one store after 5/6, MB", "highest packed size after 5/6, MB"],
    ["RSS at the end, MiB", "one store at the end, MB", "highest packed size at the end, MB"],
];

pub fn figures(plan: &Plan, side: &Side) -> Result<Figures, String> {
    let cluster = plan.start(side, 3)?;
    let pods = plan.resource(Objects::pods(&[VALUE_BYTES]), KEYS);
    let interval = plan.seconds / (COMPACTIONS_IN_A_PART * PARTS.len() as u32);
    on_this_thread(async {
        let servers = ApiServer::connect(&cluster.endpoints(), 3).await?;
        pods.put_all(&servers).await?;
        let (mut revision, random, mut figures) = (servers[0].revision().await?, Cell::new(0), Vec::new());
        let cache = servers[1].watch(&pods, revision, pods.shapes.has_prev_kv(), Rc::default()).await?;
        let mut pauses = tokio::time::interval(PAUSE);
        let mut highest_bytes = f64::NAN;
        for [memory, store, packed] in PARTS {
            for _ in 0..COMPACTIONS_IN_A_PART {
                let began = Instant::now();
                while began.elapsed() < interval {
                    pauses.tick().await;
                    let first = step(&random) as usize % KEYS;
                    servers[0].delete(&pods, first).await?;
                    let put = |nth: usize| servers[nth % 3].put(&pods, (first + nth) % KEYS, 0, Instant::now());
                    try_join_all((0..AT_ONCE).map(put)).await?;
                }
                // The data is largest before a compaction, and the file keeps its highest size. A server without
                // metrics gets no figure.
                highest_bytes = highest_bytes.max(packed_bytes(&cluster.endpoints()[0]).await.unwrap_or(f64::NAN));
                servers[0].compact(std::mem::replace(&mut revision, servers[0].revision().await?), false).await?;
            }
            figures.extend([(memory, cluster.memory_mib().0), (store, cluster.store_bytes()? as f64 / 1e6)]);
            figures.push((packed, highest_bytes / 1e6));
        }
        cache.finish(&pods).await.map(|()| figures)
    })
}

/// The live data of a member after compression. etcd does not compress, so its pages in use stand in.
async fn packed_bytes(endpoint: &str) -> Result<f64, String> {
    let metrics = Metrics::of(endpoint).await?;
    metrics.total("lockstep_store_packed_bytes").or_else(|_| metrics.total("etcd_mvcc_db_total_size_in_use_in_bytes"))
}
