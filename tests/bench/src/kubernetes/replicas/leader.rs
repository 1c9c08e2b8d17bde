//! The leader's CPU time and sent bytes for each replica, which has no clients here.

use super::Plan;
use super::sites::{Shares, Sites};
use crate::kubernetes::objects::Objects;
use crate::kubernetes::traffic::{Traffic, WARM_UP, connect};
use crate::metrics::Metrics;
use crate::report::{median, print_head};
use crate::streams::on_this_thread;
use crate::usage;

const REPLICAS: [usize; 4] = [0, 1, 3, 10];
/// Thirteen members do not saturate two cores at this rate. Otherwise larger batches would hide the cost.
const RATE: usize = 200;
const PODS: usize = 1_000;

pub fn table(plan: &Plan) -> Result<bool, String> {
    println!("The leader's cost for an update of a pod, at {} updates/s.\n", plan.scaled(RATE));
    print_head("replicas | CPU, µs | sent to peers, bytes | CPU for each replica, µs | bytes for each replica");
    let traffic = Traffic::of_pods(Objects::pods(), plan.scaled(PODS));
    let mut sites = Sites::direct(plan, &plan.lockstep, &traffic)?;
    let mut measured = REPLICAS.map(|_| Vec::new());
    for round in 1..=plan.rounds.unwrap_or(2) {
        let mut turns = Vec::from_iter(REPLICAS.into_iter().zip(&mut measured));
        // Up and down, so that a drift of the machine affects all counts alike.
        if round % 2 == 0 {
            turns.reverse();
        }
        for (count, rounds) in turns {
            usage::progress(&format!("{count} replicas, round {round}"));
            sites.set_replicas(count, Shares::Cpu)?;
            rounds.push(on_this_thread(measure(plan, &sites, &traffic))?);
        }
    }
    usage::progress("");
    let costs = measured.map(|rounds| [0, 1].map(|at| median(&Vec::from_iter(rounds.iter().map(|cost| cost[at])))));
    let [base_us, base_bytes] = costs[0];
    println!("| 0 | {base_us:.0} | {base_bytes:.0} | | |");
    for (count, [cpu_us, bytes]) in REPLICAS.into_iter().zip(costs).skip(1) {
        let (each_us, each_bytes) = ((cpu_us - base_us) / count as f64, (bytes - base_bytes) / count as f64);
        println!("| {count} | {cpu_us:.0} | {bytes:.0} | {each_us:.1} | {each_bytes:.0} |");
    }
    Ok(true)
}

/// Returns the microseconds and the bytes for an update.
async fn measure(plan: &Plan, sites: &Sites<'_>, traffic: &Traffic) -> Result<[f64; 2], String> {
    let (servers, leader) = (connect(&sites.voters).await?, sites.cluster.leader().await?);
    let cpu_seconds = || usage::cpu_seconds(sites.cluster.pids()[leader]).ok_or("the leader has stopped");
    let sent = async || Metrics::of(&sites.voters[leader]).await?.total("etcd_network_peer_sent_bytes_total");
    traffic.offer(&servers, plan.scaled(RATE), WARM_UP).await?;
    let (bytes, seconds) = (sent().await?, cpu_seconds()?);
    let updates = traffic.offer(&servers, plan.scaled(RATE), plan.seconds).await?.count() as f64;
    let cost = [(cpu_seconds()? - seconds) * 1e6 / updates, (sent().await? - bytes) / updates];
    if sites.cluster.leader().await? == leader { Ok(cost) } else { Err("the leader has changed".to_owned()) }
}
