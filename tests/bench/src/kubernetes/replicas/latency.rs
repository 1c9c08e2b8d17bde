//! The latency of the voters' clients with a distant or frozen replica.
//!
//! On one machine, a replica's own work would look like harm. So its data is in memory, and it runs only on a core that
//! is otherwise idle. The relays' work for its link still counts against it.
//!
//! The cases take turns on one cluster, and each round begins with another case. The case without a replica runs twice,
//! and the difference between these two shows the noise.

use super::sites::{Link, Load, REPLICA, Shares, Sites};
use super::{Plan, or_report, verdict};
use crate::kubernetes::Latencies;
use crate::kubernetes::traffic::{Traffic, WARM_UP, connect};
use crate::report::{median, print_head};
use crate::streams::on_this_thread;
use crate::usage;

const GOAL_RATIO: f64 = 1.1;
/// The first case is the baseline.
const USUAL: &[Replica] =
    &[Replica::None, Replica::Behind(Link::Far), Replica::Behind(Link::Narrow), Replica::Frozen, Replica::NoneAgain];
const FLOOD: &[Replica] = &[Replica::None, Replica::Behind(Link::Narrow), Replica::Frozen, Replica::NoneAgain];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Replica {
    None,
    NoneAgain,
    Behind(Link),
    Frozen,
}

pub fn table(plan: &Plan) -> Result<bool, String> {
    println!(
        "An open loop at the voters; medians of interleaved rounds. The replica's data is in memory, and it has the \
         scheduler's idle class. All links pass a relay, also without a replica.\n"
    );
    print_head(&format!("load | replica | p50, ms | p99, ms | p99 of each round | ratio | at most {GOAL_RATIO}"));
    let is_held = |load: Load, cases| or_report(&load.name(plan), rows(plan, load, cases));
    Ok(is_held(Load::Usual, USUAL) & is_held(Load::Flood, FLOOD))
}

fn rows(plan: &Plan, load: Load, cases: &[Replica]) -> Result<bool, String> {
    let traffic = load.traffic(plan);
    let mut sites = Sites::with_relays(plan, &traffic)?;
    usage::await_calm_disk(sites.cluster.dir())?;
    let mut measured = Vec::from_iter(cases.iter().map(|_| Vec::new()));
    for round in 0..plan.rounds.unwrap_or(5) {
        for at in (round..round + cases.len()).map(|turn| turn % cases.len()) {
            let what = format!("replica {}, round {}", cases[at].name(), round + 1);
            usage::progress(&what);
            let latencies = measure(plan, &mut sites, &traffic, load.rate(plan), cases[at]);
            measured[at].push(latencies.map_err(|why| format!("{what}: {why}"))?);
        }
    }
    usage::progress("");
    let each = |at: usize, quantile| Vec::from_iter(measured[at].iter().map(|round| round.quantile_ms(quantile)));
    let mut are_held = true;
    for (at, case) in cases.iter().enumerate() {
        let (p50, p99) = (median(&each(at, 0.5)), median(&each(at, 0.99)));
        let rounds = Vec::from_iter(each(at, 0.99).iter().map(|ms| format!("{ms:.1}"))).join(", ");
        let ratio = p99 / median(&each(0, 0.99));
        are_held &= !case.exists() || ratio <= GOAL_RATIO;
        let said = if case.exists() { verdict(ratio <= GOAL_RATIO) } else { "" };
        println!("| {} | {} | {p50:.2} | {p99:.2} | {rounds} | {ratio:.2} | {said} |", load.name(plan), case.name());
    }
    Ok(are_held)
}

fn measure(plan: &Plan, sites: &mut Sites, traffic: &Traffic, rate: usize, case: Replica) -> Result<Latencies, String> {
    sites.set_replicas(case.exists().into(), Shares::IdleCpu)?;
    match case {
        Replica::None | Replica::NoneAgain => {}
        Replica::Behind(link) => sites.set_link(link),
        Replica::Frozen => sites.cluster.signal(REPLICA, libc::SIGSTOP),
    }
    let latencies = on_this_thread(async {
        let servers = connect(&sites.voters).await?;
        traffic.offer(&servers, rate, WARM_UP).await?;
        traffic.offer(&servers, rate, plan.seconds).await
    });
    sites.set_link(Link::Near);
    if case == Replica::Frozen {
        sites.cluster.signal(REPLICA, libc::SIGCONT);
    }
    sites.await_replicas().and(latencies)
}

impl Replica {
    fn exists(self) -> bool {
        !matches!(self, Replica::None | Replica::NoneAgain)
    }

    fn name(self) -> &'static str {
        match self {
            Replica::None => "none",
            Replica::NoneAgain => "none again (the noise)",
            Replica::Behind(link) => link.name(),
            Replica::Frozen => "frozen",
        }
    }
}
