//! The rows in which no member fails: partial partitions, in which each member should still answer, and a slow network
//! or an overloaded machine, which should cause no election.
//!
//! Member 0 is the leader when a partition begins.

use super::relay::{Relays, Slowness};
use super::writers::{PATIENT, SMALL_BYTES, Writers};
use super::{Figure, Goal, Leadership, Measured, Run, end};
use crate::client;
use crate::moving::move_leader;
use crate::report::whole;
use crate::servers::Cluster;
use crate::streams::on_this_thread;
use lockstep_proto::etcdserverpb::{PutRequest, PutResponse};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// In a partition, each member gets a put of this size at this interval, and has this long to answer.
const PROBE_BYTES: usize = 2_000;
const PROBE_EVERY: Duration = Duration::from_millis(250);
const PROBE_DEADLINE: Duration = Duration::from_millis(500);
/// Of five members, the only one that still reaches all others.
const HUB: usize = 2;
const SPOKES: [usize; 4] = [0, 1, 3, 4];

const PUT_EVERY: Duration = Duration::from_millis(10);
const SLOW: Slowness =
    Slowness { latency: Duration::from_millis(50), jitter: Duration::from_millis(100), bytes_per_second: 1_250_000.0 };
/// A large value occupies the slow link for 0.8 s, most of an election timeout.
const LARGE_BYTES: usize = 1_000_000;
const LARGE_EVERY: Duration = Duration::from_secs(3);

/// The leader loses its link to one of two followers.
pub(super) fn chained(run: &Run) -> Result<Measured, String> {
    partition(run, 3, None, async |relays, _| {
        relays.cut(0, 1);
        Ok(())
    })
}

/// The leader loses its quorum, but the hub still hears from it, and so has no reason to campaign.
pub(super) fn quorum_loss(run: &Run) -> Result<Measured, String> {
    partition(run, 5, None, async |relays, _| {
        cut_spokes(relays);
        Ok(())
    })
}

/// Only the hub reaches a quorum, and its log is too short to win an election.
pub(super) fn constrained(run: &Run) -> Result<Measured, String> {
    partition(run, 5, Some(0), async |relays, leader| {
        relays.cut(0, HUB);
        sleep(Duration::from_millis(200)).await;
        let put = PutRequest { key: "unknown to the hub".into(), ..Default::default() };
        client::unary::<PutResponse>(leader, client::PUT, &put).await?;
        sleep(Duration::from_millis(200)).await;
        cut_spokes(relays);
        Ok(())
    })
}

/// Busy threads of this process compete with the members for all cores.
pub(super) fn overloaded(run: &Run) -> Result<Measured, String> {
    let cluster = Cluster::start(&run.side.program, &[0; 3], &run.plan.dir, &[])?;
    std::thread::scope(|scope| {
        elections(run, cluster, None, |_| {
            // The threads sleep at first, or the early ones would delay the start of the others.
            let pause = Duration::from_millis(100);
            let end = Instant::now() + run.plan.count;
            for _ in 0..run.plan.busy_threads {
                scope.spawn(move || {
                    std::thread::sleep(pause);
                    while Instant::now() < end {}
                });
            }
        })
    })
}

/// All links have a latency of 50 to 150 ms and 10 Mbit/s in each direction.
pub(super) fn slow_link(run: &Run) -> Result<Measured, String> {
    let (relays, cluster) = behind_relays(run, 3)?;
    elections(run, cluster, Some(LARGE_BYTES), |leadership| {
        relays.identify(&leadership.member_ids);
        relays.slow_down(SLOW);
    })
}

fn cut_spokes(relays: &Relays) {
    for (nth, one) in SPOKES.iter().enumerate() {
        SPOKES[..nth].iter().for_each(|other| relays.cut(*one, *other));
    }
}

fn behind_relays(run: &Run, members: usize) -> Result<(Relays, Cluster), String> {
    let (relays, ports) = Relays::start(members)?;
    Ok((relays, Cluster::start_at(&ports, &run.side.program, &vec![0; members], &run.plan.dir, &[])?))
}

/// Measures the share of puts that each member answers after `cut`, which gets the leader's endpoint. The
/// goal does not apply to the member that is left without any link.
fn partition(
    run: &Run,
    members: usize,
    isolated: Option<usize>,
    cut: impl AsyncFnOnce(&Relays, &str) -> Result<(), String>,
) -> Result<Measured, String> {
    let (relays, cluster) = behind_relays(run, members)?;
    let endpoints = cluster.endpoints();
    let puts = on_this_thread(async {
        let first = Leadership::agreed(&endpoints).await?;
        relays.identify(&first.member_ids);
        if first.leader != 0 {
            move_leader(&endpoints[first.leader], &endpoints[0]).await?;
        }
        sleep(Duration::from_secs(1)).await;
        if Leadership::agreed(&endpoints).await?.leader != 0 {
            return Err("the first member has lost the leadership before the partition".to_owned());
        }
        let writers = Writers::open(&endpoints, 0, PROBE_DEADLINE).await?;
        cut(&relays, &endpoints[0]).await?;
        writers.open_loop(PROBE_EVERY / members as u32, PROBE_BYTES);
        sleep(run.plan.partition).await;
        writers.finish().await
    })?;
    end(cluster)?;
    let percent = |member: usize| {
        let own = || puts.iter().filter(|put| put.target == member);
        100.0 * own().filter(|put| put.error.is_none()).count() as f64 / own().count().max(1) as f64
    };
    let shares: Vec<f64> = (0..members).map(percent).collect();
    let text = shares.iter().map(|share| whole(share.floor())).collect::<Vec<_>>().join(" / ") + " %";
    let value = (0..members).filter(|member| Some(*member) != isolated).map(percent).fold(100.0, f64::min);
    let figure = Figure { what: "puts answered at each member", value, text, goal: Goal::AtLeastPercent(90.0) };
    Ok(Measured::new(vec![figure], Vec::new(), &puts))
}

/// Counts by how much the term grows after `burden`, under small puts at all members, and some of `large_bytes`.
fn elections(
    run: &Run,
    cluster: Cluster,
    large_bytes: Option<usize>,
    burden: impl FnOnce(&Leadership),
) -> Result<Measured, String> {
    let endpoints = cluster.endpoints();
    let (terms, puts) = on_this_thread(async {
        let before = Leadership::agreed(&endpoints).await?;
        let writers = Writers::open(&endpoints, 0, PATIENT).await?;
        burden(&before);
        writers.open_loop(PUT_EVERY, SMALL_BYTES);
        if let Some(bytes) = large_bytes {
            writers.open_loop(LARGE_EVERY, bytes);
        }
        sleep(run.plan.count).await;
        let puts = writers.finish().await?;
        Ok((Leadership::agreed(&endpoints).await?.term - before.term, puts))
    })?;
    end(cluster)?;
    let figures = vec![
        Figure::count("elections", terms as usize, Goal::NoMoreThanA),
        Figure::count("failed writes", puts.iter().filter(|put| put.error.is_some()).count(), Goal::Any),
        Figure::slowest(&puts),
    ];
    Ok(Measured::new(figures, Vec::new(), &puts))
}
