//! Three voters, their replicas, and the links between them.

use super::Plan;
use crate::client::{self, unary};
use crate::compare::Side;
use crate::failover::relay::{Relays, Slowness};
use crate::kubernetes::costs::SETTLED;
use crate::kubernetes::objects::Objects;
use crate::kubernetes::traffic::Traffic;
use crate::servers::{Cluster, Ports, QUOTA, free_ports, retry};
use crate::streams::on_this_thread;
use crate::usage;
use lockstep_proto::etcdserverpb::{RangeRequest, RangeResponse, StatusRequest, StatusResponse};
use std::process::Command;
use std::time::Duration;

pub const VOTERS: usize = 3;
/// The number of the first replica among the members.
pub const REPLICA: usize = VOTERS;
const FLOOD_VALUE_BYTES: usize = 10_000;

pub struct Sites<'a> {
    plan: &'a Plan,
    pub cluster: Cluster,
    pub voters: Vec<String>,
    member_ids: Vec<u64>,
    /// With the ports of the only replica.
    relays: Option<(Relays, Ports)>,
}

/// What a replica shares with the voters. In production it has a machine of its own.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shares {
    CpuAndDisk,
    /// Its data is in `--memory-dir`, so that its fsyncs delay none of the voters'.
    Cpu,
    /// It also runs with `SCHED_IDLE`, so that any other thread preempts it.
    IdleCpu,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Link {
    Near,
    Far,
    Narrow,
}

#[derive(Clone, Copy)]
pub enum Load {
    Usual,
    /// Twice as much as the narrow link carries, in values that do not shrink.
    Flood,
}

impl<'a> Sites<'a> {
    pub fn direct(plan: &'a Plan, side: &Side, traffic: &Traffic) -> Result<Sites<'a>, String> {
        Sites::start(plan, side, traffic, &Ports::free(VOTERS)?, None)
    }

    /// A replica dials the URLs that the voters dial, too. So the voters' own links pass the relays as well.
    pub fn with_relays(plan: &'a Plan, traffic: &Traffic) -> Result<Sites<'a>, String> {
        let ports = free_ports(3 * (VOTERS + 1)).map_err(|why| format!("find free ports: {why}"))?;
        let ports: Vec<Ports> =
            ports.chunks(3).map(|own| Ports { client: own[0], peer: own[1], advertised: own[2] }).collect();
        Sites::start(plan, &plan.lockstep, traffic, &ports[..VOTERS], Some((Relays::start(&ports)?, ports[REPLICA])))
    }

    /// Adds or removes replicas until there are `count`, and waits until they have caught up.
    pub fn set_replicas(&mut self, count: usize, shares: Shares) -> Result<(), String> {
        while self.member_ids.len() < VOTERS + count {
            self.add_replica(shares)?;
        }
        for id in self.member_ids.split_off(VOTERS + count).into_iter().rev() {
            self.cluster.remove_last(id)?;
        }
        self.await_replicas()
    }

    pub fn replicas(&self) -> Vec<String> {
        self.cluster.endpoints().split_off(VOTERS)
    }

    pub fn await_replicas(&mut self) -> Result<(), String> {
        let served = self.replicas().iter().try_for_each(|endpoint| await_read(endpoint));
        self.cluster.check().and(served)
    }

    pub fn set_link(&self, link: Link) {
        let slowness = |latency_ms, megabits: f64| Slowness {
            latency: Duration::from_millis(latency_ms),
            jitter: Duration::ZERO,
            bytes_per_second: megabits * 1e6 / 8.0,
            only_member: Some(REPLICA),
        };
        self.relays().set_slowness(match link {
            Link::Near => None,
            Link::Far => Some(slowness(100, 1_000.0)),
            Link::Narrow => Some(slowness(0, 20.0 * self.plan.percent as f64 / 100.0)),
        });
    }

    /// What is on the wire still arrives. What waits in the voters' sockets does not.
    pub fn cut_link(&self) {
        self.relays().cut_only((0..VOTERS).map(|voter| (voter, REPLICA)));
    }

    pub fn signal_voters(&mut self, signal: libc::c_int) {
        (0..VOTERS).for_each(|voter| self.cluster.signal(voter, signal));
    }

    pub fn voters_cpu_seconds(&self) -> f64 {
        self.cluster.pids().into_iter().take(VOTERS).filter_map(usage::cpu_seconds).sum()
    }

    fn start(
        plan: &'a Plan,
        side: &Side,
        traffic: &Traffic,
        ports: &[Ports],
        relays: Option<(Relays, Ports)>,
    ) -> Result<Sites<'a>, String> {
        // Otherwise each cluster would refuse a new member for its first 5 s.
        let flags = [QUOTA, &["--strict-reconfig-check=false"]].concat();
        let cluster = Cluster::start_at(ports, &side.program, &[0; VOTERS], &plan.dir, &flags)?;
        let voters = cluster.endpoints();
        let id = |voter: &String| status(voter).map(|status| status.header.unwrap_or_default().member_id);
        let member_ids = voters.iter().map(id).collect::<Result<_, _>>()?;
        on_this_thread(traffic.fill(&voters))?;
        // The commits of the fill would count in the first measurement, which is a baseline.
        std::thread::sleep(2 * SETTLED);
        Ok(Sites { plan, cluster, voters, member_ids, relays })
    }

    fn add_replica(&mut self, shares: Shares) -> Result<(), String> {
        let parent = if shares == Shares::CpuAndDisk { &self.plan.dir } else { &self.plan.memory_dir };
        let dir = parent.join(format!("m{}.etcd", self.member_ids.len()));
        let _ = std::fs::remove_dir_all(&dir);
        let mut command = Command::new("chrt");
        command.args([if shares == Shares::IdleCpu { "--idle" } else { "--other" }, "0"]);
        command.arg(&self.plan.lockstep.program);
        let ports = match &self.relays {
            Some((_, ports)) => *ports,
            None => Ports::free(1)?[0],
        };
        let id = retry(|| self.cluster.announce_learner(ports))?;
        self.member_ids.push(id);
        self.cluster.launch(command, ports, "existing", &["--replica", "--data-dir", &dir.to_string_lossy()])?;
        if let Some((relays, _)) = &self.relays {
            relays.identify(&self.member_ids, &self.cluster.pids());
        }
        self.await_replicas()
    }

    fn relays(&self) -> &Relays {
        &self.relays.as_ref().expect("the sites were started with relays").0
    }
}

impl Drop for Sites<'_> {
    fn drop(&mut self) {
        self.cluster.kill_all();
        let _ = std::fs::remove_dir_all(&self.plan.memory_dir);
    }
}

impl Link {
    pub fn name(self) -> &'static str {
        match self {
            Link::Near => "near",
            Link::Far => "100 ms away, each way",
            Link::Narrow => "behind 20 Mbit/s",
        }
    }
}

impl Load {
    pub fn traffic(self, plan: &Plan) -> Traffic {
        match self {
            Load::Usual => Traffic::of_nodes(plan.scaled(2_000)),
            Load::Flood => Traffic::of_pods(Objects::encrypted(FLOOD_VALUE_BYTES), plan.scaled(500)),
        }
    }

    pub fn rate(self, plan: &Plan) -> usize {
        plan.scaled(match self {
            Load::Usual => 1_000,
            Load::Flood => 500,
        })
    }

    pub fn name(self, plan: &Plan) -> String {
        match self {
            Load::Usual => format!("{} requests/s", self.rate(plan)),
            Load::Flood => format!("{} Mbit/s of writes", (8 * FLOOD_VALUE_BYTES * self.rate(plan)) as f64 / 1e6),
        }
    }
}

pub fn status(endpoint: &str) -> Result<StatusResponse, String> {
    on_this_thread(unary(endpoint, client::STATUS, &StatusRequest {}))
}

/// Waits for the answer to a linearizable read.
pub fn await_read(endpoint: &str) -> Result<(), String> {
    let range = RangeRequest { key: "up".into(), ..Default::default() };
    retry(|| on_this_thread(unary::<RangeResponse>(endpoint, client::RANGE, &range))).map(drop)
}
