//! Sends a signal to the leader of three members, round after round, while clients write at the followers.
//!
//! The old leader stays away until every put of the round has ended: after a thaw it could still forward the proposals
//! in its sockets, and hide that they were lost.

use super::writers::{self, PATIENT, Put, SMALL_BYTES, Writers};
use super::{Figure, Goal, LEADER_WITHIN, Leadership, Measured, Run, end};
use crate::report::{median, whole};
use crate::servers::Cluster;
use crate::streams::on_this_thread;
use crate::{load, usage};
use std::cell::Cell;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How long the same leader must have served before a fault.
const STEADY: Duration = Duration::from_millis(900);
/// How long all clients write before the fault, and after the recovery.
const MARGIN: Duration = Duration::from_millis(100);
/// The default heartbeat interval. A fault comes at a random point of it.
const HEARTBEAT_US: u64 = 100_000;

pub struct Fault {
    signal: libc::c_int,
    /// For server A and server B. A round in which etcd loses a write takes 7 s.
    rounds: [usize; 2],
    put_every: Duration,
    closed_loop_clients: usize,
    median_gap: Goal,
    worst_gap: Goal,
    failed_writes: Goal,
}

struct Round {
    leader: usize,
    gap: Duration,
    /// The puts that ended before the fault, and all others.
    before: Vec<Put>,
    after: Vec<Put>,
}

impl Fault {
    pub const KILL: Fault = Fault {
        signal: libc::SIGKILL,
        rounds: [10, 100],
        put_every: Duration::from_millis(5),
        closed_loop_clients: 4,
        median_gap: Goal::AtMostMs(50.0),
        worst_gap: Goal::AtMostMs(250.0),
        failed_writes: Goal::Zero,
    };
    pub const FREEZE: Fault = Fault {
        signal: libc::SIGSTOP,
        rounds: [5, 20],
        put_every: Duration::from_millis(10),
        closed_loop_clients: 0,
        median_gap: Goal::Any,
        // 1.2 times the default election timeout.
        worst_gap: Goal::AtMostMs(1200.0),
        failed_writes: Goal::Zero,
    };
    pub const STOP: Fault = Fault {
        signal: libc::SIGTERM,
        rounds: [20, 20],
        median_gap: Goal::NoMoreThanA,
        worst_gap: Goal::Any,
        failed_writes: Goal::NoMoreThanA,
        ..Fault::KILL
    };
}

pub(super) fn measure(run: &Run, fault: &Fault) -> Result<Measured, String> {
    let rounds = run.plan.rounds.unwrap_or(fault.rounds[run.nth_side]);
    let mut cluster = Cluster::start(&run.side.program, &[0; 3], &run.plan.dir, &[])?;
    let (mut before, mut after, mut gaps_ms, random) = (Vec::new(), Vec::new(), Vec::new(), Cell::new(1));
    for nth in 1..=rounds {
        usage::progress(&format!("{}: {}, round {nth} of {rounds}", run.row, run.side.name));
        let phase = Duration::from_micros(load::step(&random) % HEARTBEAT_US);
        let round = on_this_thread(round(&mut cluster, fault, before.len() + after.len(), phase));
        let round = round.map_err(|why| format!("round {nth}: {why}"))?;
        cluster.revive(round.leader)?;
        gaps_ms.push(round.gap.as_secs_f64() * 1e3);
        before.extend(round.before);
        after.extend(round.after);
    }
    let slowest = Figure::slowest(&after);
    let puts: Vec<Put> = before.into_iter().chain(after).collect();
    let audit = on_this_thread(writers::audit(&cluster.endpoints(), &puts))?;
    end(cluster)?;
    let failed = puts.iter().filter(|put| put.error.is_some()).count() as f64;
    let per_round = failed / rounds as f64;
    let text = format!("{} ({per_round:.1} a round)", whole(failed));
    let figures = vec![
        Figure::count("rounds", rounds, Goal::Any),
        Figure::ms("time without a write, median", median(&gaps_ms), fault.median_gap),
        Figure::ms("time without a write, worst", gaps_ms.iter().copied().fold(0.0, f64::max), fault.worst_gap),
        Figure { what: "failed writes", value: per_round, text, goal: fault.failed_writes },
        slowest,
        Figure::count("writes applied twice", audit.applied_twice, Goal::Zero),
        Figure::count("acknowledged writes missing", audit.missing, Goal::Zero),
    ];
    Ok(Measured::new(figures, gaps_ms, &puts))
}

async fn round(cluster: &mut Cluster, fault: &Fault, first_key: usize, phase: Duration) -> Result<Round, String> {
    let (endpoints, mut puts, began) = (cluster.endpoints(), Vec::new(), Instant::now());
    let (leader, writers) = loop {
        let leadership = Leadership::agreed(&endpoints).await?;
        let mut followers = endpoints.clone();
        followers.remove(leadership.leader);
        let writers = Writers::open(&followers, first_key + puts.len(), PATIENT).await?;
        let opened = Instant::now();
        writers.open_loop(fault.put_every, SMALL_BYTES);
        sleep(STEADY).await;
        if Leadership::agreed(&endpoints).await? == leadership && writers.all_served_since(opened) {
            break (leadership.leader, writers);
        }
        puts.extend(writers.finish().await?);
        if began.elapsed() > LEADER_WITHIN {
            return Err(format!("no steady leader in {LEADER_WITHIN:?}"));
        }
    };
    // These clients start late, or their keys would make the store grow and each restart slower.
    writers.closed_loop(fault.closed_loop_clients);
    sleep(MARGIN + phase).await;

    let signalled = Instant::now();
    cluster.signal(leader, fault.signal);
    until("the leader is still running", || cluster.is_down(leader)).await?;
    let down = Instant::now();
    until("a follower has acknowledged no write", || writers.all_served_since(down)).await?;
    sleep(MARGIN).await;
    let load_ended = Instant::now();
    puts.extend(writers.finish().await?);

    let acknowledged = puts.iter().filter(|put| put.error.is_none()).map(|put| put.ended);
    let times: Vec<Instant> = acknowledged.filter(|time| *time <= load_ended).collect();
    // The longest gap need not be the first: followers still acknowledge what was committed before the signal.
    let gaps = times.windows(2).filter(|pair| pair[1] > signalled).map(|pair| pair[1] - pair[0]);
    let gap = gaps.max().expect("writes were acknowledged before and after the signal");
    let (before, after) = puts.into_iter().partition(|put| put.ended < signalled);
    Ok(Round { leader, gap, before, after })
}

async fn until(otherwise: &str, mut is_done: impl FnMut() -> bool) -> Result<(), String> {
    let deadline = Instant::now() + LEADER_WITHIN;
    while !is_done() {
        if Instant::now() > deadline {
            return Err(format!("{otherwise} after {LEADER_WITHIN:?}"));
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
