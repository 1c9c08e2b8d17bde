//! Whether the heap and the store's file level off: random pods are updated in rounds, and the history is compacted as
//! an API server does it, up to the end of the round before.

use super::Plan;
use super::member::{MIB, Member};
use crate::compare::Side;
use crate::kubernetes::bulk::{self, PODS_IN_A_TXN, scattered};
use crate::kubernetes::costs::SETTLED;
use crate::kubernetes::objects::Objects;
use crate::metrics::Metrics;
use crate::streams::Figures;
use std::cell::Cell;

/// A round has as many updates.
const PODS: usize = 20_000;
const THIRDS: [[&str; 3]; 3] = [
    ["data after a third, MiB", "file after a third, MiB", "heap after a third, MiB"],
    ["data after two thirds, MiB", "file after two thirds, MiB", "heap after two thirds, MiB"],
    ["data at the end, MiB", "file at the end, MiB", "heap at the end, MiB"],
];

pub fn measure(plan: &Plan, side: &Side, figures: &mut Figures) -> Result<(), String> {
    let member = Member::start(plan, side)?;
    let pods = Objects::pods();
    let random = Cell::new(0);
    figures.push(("churn: updates of 20,000 pods", (plan.rounds * PODS) as f64));
    member.with_client(async |server| {
        bulk::send_all(&server.0, 2, bulk::all_pods(&pods, PODS)).await?;
        let mut revision = server.revision().await?;
        for names in THIRDS {
            let mut data_bytes = 0.0;
            for rounds_left in (0..plan.rounds / THIRDS.len()).rev() {
                let update = |_| bulk::pods(&pods, scattered(PODS_IN_A_TXN, PODS, &random));
                bulk::send_all(&server.0, 2, (0..PODS / PODS_IN_A_TXN).map(update)).await?;
                // The data is largest before a compaction. Its metric is exact only after the commit.
                if rounds_left == 0 {
                    tokio::time::sleep(SETTLED).await;
                    member.await_idle().await;
                    data_bytes = packed_bytes(&member.0.endpoints()[0]).await?;
                }
                server.compact(std::mem::replace(&mut revision, server.revision().await?), true).await?;
            }
            member.await_idle().await;
            figures.extend(names.into_iter().zip([data_bytes / MIB, member.store_mib()?, member.heap_mib()?]));
        }
        Ok(())
    })
}

/// The live data of a member after compression. etcd does not compress, so its pages in use stand in.
async fn packed_bytes(endpoint: &str) -> Result<f64, String> {
    let metrics = Metrics::of(endpoint).await?;
    metrics.total("lockstep_store_packed_bytes").or_else(|_| metrics.total("etcd_mvcc_db_total_size_in_use_in_bytes"))
}
