//! Runs the rounds of one row on a fresh cluster of one contender.
//!
//! A fault lasts until every request of its round has ended. After a thaw, for example, a leader could still forward
//! the proposals in its sockets, and hide that they were lost.

use super::client::{self, Audit, Report};
use super::relay::Relays;
use super::rows::{AROUND_HUB, Fault, HUB, Links, Row};
use super::{Contender, Plan};
use crate::client::{PUT, STATUS, unary};
use crate::go::GoClient;
use crate::servers::{Cluster, Ports, retry};
use crate::streams::on_this_thread;
use crate::{load, usage};
use lockstep_proto::etcdserverpb::{PutRequest, PutResponse, StatusRequest, StatusResponse};
use std::cell::Cell;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Three for each of at most five members.
pub const PORTS: usize = 15;
/// The load runs for this long before a fault, and for a random part of it more, which varies the phases of heartbeats
/// and keep-alives.
const STEADY_MS: u64 = 700;
/// How long the load goes on once the survivors of an exit serve again.
const MARGIN: Duration = Duration::from_millis(100);
/// A cluster accepts a new member only after all have been connected for 5 s.
const CONNECTED: Duration = Duration::from_secs(6);
/// Occupies a narrow link for 16 s.
const BACKLOG_MB: usize = 40;

pub struct Run<'a> {
    plan: &'a Plan,
    row: &'a Row,
    contender: &'a Contender,
    cluster: Cluster,
    relays: Relays,
    /// Of the voters.
    endpoints: Vec<String>,
    random: Cell<u64>,
}

pub struct Round {
    pub report: Report,
    pub audit: Audit,
    pub leader: usize,
    pub struck: Option<usize>,
    /// By how much the term has grown.
    pub elections: u64,
}

/// The leader that all members know.
struct Leadership {
    leader: usize,
    term: u64,
    member_ids: Vec<u64>,
}

impl<'a> Run<'a> {
    pub fn start(plan: &'a Plan, row: &'a Row, contender: &'a Contender, ports: &[u16]) -> Result<Run<'a>, String> {
        let advertised = if row.links == Links::Direct { 1 } else { 2 };
        let ports: Vec<Ports> =
            ports.chunks(3).map(|own| Ports { client: own[0], peer: own[1], advertised: own[advertised] }).collect();
        let relays = Relays::start(if row.links == Links::Direct { &[] } else { &ports })?;
        let dir = plan.dir.join(format!("failover-{}-{}", std::process::id(), ports[0].client));
        let Contender { program, flags, .. } = contender;
        let mut cluster = Cluster::start_at(&ports[..row.voters], program, &vec![0; row.voters], &dir, flags)?;
        let endpoints = cluster.endpoints();
        if row.links == Links::FarLearner {
            sleep(CONNECTED);
            cluster.add_learner_at(ports[row.voters], program, flags)?;
        }
        Ok(Run { plan, row, contender, cluster, relays, endpoints, random: Cell::new(1) })
    }

    pub fn measure(mut self, rounds: usize) -> Result<Vec<Round>, String> {
        let round = |nth| {
            usage::progress(&format!("{}: {}, round {nth} of {rounds}", self.row.name, self.contender.name));
            let round = self.round(nth);
            self.cluster.check().and(round).map_err(|why| format!("round {nth}: {why}"))
        };
        let measured = (1..=rounds).map(round).collect();
        self.cluster.kill_all();
        measured
    }

    fn round(&mut self, nth: usize) -> Result<Round, String> {
        let first = self.leadership()?;
        self.relays.identify(&first.member_ids, &self.cluster.pids());
        self.relays.set_slowness(self.row.links.slowness());
        let client = client::start(&self.plan.go_program(), &self.endpoints, self.row, nth)?;
        sleep(Duration::from_millis(STEADY_MS + load::step(&self.random) % STEADY_MS));

        let leader = self.leadership()?.leader;
        self.cut_links(leader)?;
        client.run(&["fault"])?;
        let report = self.endure(leader, &client).and_then(|()| client::finish(client));

        self.relays.cut_only([]);
        self.relays.set_slowness(None);
        if self.row.has_signal() {
            self.cluster.revive(leader)?;
        }
        let (report, elections) = (report?, self.leadership()?.term - first.term);
        let audit = retry(|| on_this_thread(report.audit(&self.endpoints, nth)))?;
        let struck = self.row.struck.map(|role| self.member(leader, role));
        Ok(Round { report, audit, leader, struck, elections })
    }

    fn cut_links(&self, leader: usize) -> Result<(), String> {
        let member = |role| self.member(leader, role);
        let cut_only =
            |links: &[(usize, usize)]| self.relays.cut_only(links.iter().map(|&(a, b)| (member(a), member(b))));
        match self.row.fault {
            Fault::Cut(links) => cut_only(links),
            Fault::Constrained => {
                cut_only(&[(0, HUB)]);
                // The hub misses the client's puts of this time.
                sleep(Duration::from_millis(400));
                cut_only(&[AROUND_HUB, &[(0, HUB)]].concat());
            }
            Fault::CatchUp => {
                cut_only(&[(0, 1), (1, 2)]);
                let value = (0..1_000_000 / 8).flat_map(|_| load::step(&self.random).to_le_bytes()).collect();
                let put = PutRequest { key: "backlog".into(), value, ..Default::default() };
                for _ in 0..BACKLOG_MB {
                    on_this_thread(unary::<PutResponse>(&self.endpoints[leader], PUT, &put))?;
                }
                self.relays.set_slowness(Links::Narrow.slowness());
                cut_only(&[(0, 1)]);
            }
            Fault::None | Fault::Exit(_) | Fault::Freeze | Fault::Overload => {}
        }
        Ok(())
    }

    /// Causes a fault of the processes, if the row has one. Returns when the load should end.
    fn endure(&mut self, leader: usize, client: &GoClient) -> Result<(), String> {
        match self.row.fault {
            Fault::Exit(signal) => {
                self.cluster.signal(leader, signal);
                retry(|| self.cluster.is_down(leader).then_some(()).ok_or("the leader is still running".to_owned()))?;
                client.run(&["await-survivors"])?;
                sleep(MARGIN);
            }
            Fault::Freeze => {
                self.cluster.signal(leader, libc::SIGSTOP);
                sleep(self.plan.fault_time);
            }
            Fault::Cut(_) | Fault::Constrained | Fault::CatchUp => sleep(self.plan.fault_time),
            // Contenders that run side by side each start a part of the threads.
            Fault::Overload => {
                keep_busy(self.plan.busy_threads.div_ceil(self.plan.at_once(self.row)), self.plan.burden_time)
            }
            Fault::None => sleep(self.plan.burden_time),
        }
        Ok(())
    }

    fn member(&self, leader: usize, role: usize) -> usize {
        (leader + role) % self.row.voters
    }

    /// Waits until all members name the same leader in the same term.
    fn leadership(&self) -> Result<Leadership, String> {
        retry(|| {
            let (mut views, mut member_ids) = (Vec::new(), Vec::new());
            for endpoint in self.cluster.endpoints() {
                let status: StatusResponse = on_this_thread(unary(&endpoint, STATUS, &StatusRequest {}))?;
                views.push((status.leader, status.raft_term));
                member_ids.push(status.header.unwrap_or_default().member_id);
            }
            views.dedup();
            let [(id, term)] = views[..] else { return Err("the members disagree about the leader".to_owned()) };
            let leader = member_ids.iter().position(|member| *member == id).ok_or("there is no leader")?;
            Ok(Leadership { leader, term, member_ids })
        })
    }
}

fn keep_busy(threads: usize, time: Duration) {
    // The threads sleep at first, or the early ones would delay the start of the others.
    let (pause, end) = (Duration::from_millis(300), Instant::now() + time);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                sleep(pause);
                while Instant::now() < end {}
            });
        }
        sleep(time);
    });
}
