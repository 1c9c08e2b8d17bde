//! The members: their flags and processes, and changes of the membership.

use std::fs::File;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::rc::Rc;

use lockstep_proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberListResponse, MemberPromoteRequest, MemberRemoveRequest,
    MoveLeaderRequest, RangeRequest, StatusRequest, StatusResponse,
};
use lockstep_sim::check::Seen;
use lockstep_sim::fault::knob::MemberKnob;
use lockstep_sim::health::{Condition, Health, LinkState};
use lockstep_sim::knobs::Knobs;

use crate::lab::Lab;
use crate::member::{Member, Place};
use crate::process::Process;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Add,
    Learner,
    Replica,
    Promote,
    Remove,
}

impl Lab {
    pub(crate) fn voters(&self) -> Vec<u64> {
        self.members.iter().filter(|member| member.place.get() == Place::Voter).map(|member| member.number).collect()
    }

    /// The members that serve clients: voters and replicas.
    pub(crate) fn endpoints(&self) -> Vec<u64> {
        let serves = |it: &&Member| it.place.get() == Place::Voter || it.belongs() && it.has_replica_flag.get();
        self.members.iter().filter(serves).map(|member| member.number).collect()
    }

    pub(crate) fn next_voter(&self, after: u64) -> u64 {
        let voters = self.voters();
        voters.iter().find(|id| **id > after).or(voters.first()).copied().unwrap_or(after)
    }

    pub(crate) fn program(&self, number: u64) -> &PathBuf {
        &self.setup.servers[(number as usize - 1) % self.setup.servers.len()]
    }

    pub(crate) fn set_knob(&self, knob: &MemberKnob) {
        knob.members.iter().for_each(|number| knob.set(&mut self.member(*number).knobs.borrow_mut()));
    }

    pub(crate) fn data_dir(&self, number: u64) -> PathBuf {
        self.folder.join(format!("data-{number}"))
    }

    pub(crate) fn log_path(&self, number: u64) -> PathBuf {
        self.folder.join(format!("member-{number}.log"))
    }

    /// Fails unless the member had a reason to end, and has not crashed on its way out.
    pub(crate) fn check_exit(&self, number: u64, status: ExitStatus, has_reason: bool) -> Result<(), String> {
        let log = std::fs::read(self.log_path(number)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let line_with = |words: &[&str]| log.lines().find(|line| words.iter().any(|word| line.contains(word)));
        // An earlier process may have ended like this on a full disk.
        let is_panic = |line: &&str| ["panicked", "panic:"].iter().any(|word| line.contains(word));
        let panic = log.lines().filter(is_panic).find(|line| !line.contains("no space left on device"));
        // 143: SIGTERM has reached a removed member that was stopping already.
        let is_orderly = matches!(status.code(), Some(0 | 1 | 143)) || status.signal() == Some(libc::SIGTERM);
        if has_reason && is_orderly && panic.is_none() {
            return Ok(());
        }
        let cause = panic.or(line_with(&["\"fatal\"", "server error", "flag provided", "invalid value"]));
        let cause = cause.or(log.lines().last()).unwrap_or("its log is empty");
        Err(format!("member {number} ({}) has ended with {status}: {cause:.1000}", self.program(number).display()))
    }

    /// Starts the members that should run. Fails if one has ended by itself.
    pub(crate) fn supervise(&self) -> Result<(), String> {
        self.crash.take().map_or(Ok(()), Err)?;
        for member in &self.members {
            let (number, program) = (member.number, self.program(member.number).display());
            let exit = member.process.borrow().as_ref().map(|process| process.exit());
            match exit {
                // etcd exits on a full disk, and would exit again if it were started before there is space.
                Some(Some(_)) if member.disk.take_refusal() => {
                    member.process.take();
                    self.record().process_ends(number, "disk full");
                }
                Some(Some(status)) => {
                    self.check_exit(number, status, member.is_joining.get() || member.may_be_removed.get())?;
                    if !member.is_joining.get() {
                        member.early_end.set(self.check_exit(number, status, false).err());
                    }
                    member.process.take();
                    self.record().process_ends(number, "exit");
                }
                None if member.belongs() && !member.is_held.get() && !member.disk.is_limited() => {
                    member.disk.take_refusal();
                    let process = self.start(member).map_err(|error| format!("cannot start {program}: {error}"))?;
                    member.process.replace(Some(Rc::new(process)));
                    self.record().process_begins(number);
                }
                _ => continue,
            }
            self.show_health();
        }
        Ok(())
    }

    fn start(&self, member: &Member) -> io::Result<Process> {
        let Member { number, client_url, peer_url, relay_url, .. } = member;
        let cluster = self.members.iter().filter(|member| member.belongs());
        let cluster: Vec<String> = cluster.map(|member| format!("m{}={}", member.number, member.relay_url)).collect();
        let mut command = Command::new(self.program(*number));
        // Settings and proxies of the user's real cluster must not apply to this one.
        for (name, _) in std::env::vars_os() {
            let upper = name.to_string_lossy().to_uppercase();
            if upper.starts_with("ETCD_") || upper.starts_with("LOCKSTEP_") || upper.ends_with("_PROXY") {
                command.env_remove(name);
            }
        }
        command.arg("--data-dir").arg(self.data_dir(*number)).args([
            format!("--name=m{number}"),
            format!("--listen-client-urls={client_url}"),
            format!("--advertise-client-urls={}", member.advertised_url()),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={relay_url}"),
            format!("--initial-cluster={}", cluster.join(",")),
            format!("--initial-cluster-state={}", if *number > self.knobs.members { "existing" } else { "new" }),
            format!("--heartbeat-interval={}", self.knobs.heartbeat_ms),
            format!("--election-timeout={}", member.knobs.borrow().election_ms),
            format!("--pre-vote={}", member.knobs.borrow().pre_vote > 0),
            format!("--strict-reconfig-check={}", self.knobs.strict_reconfig > 0),
            "--bcrypt-cost=4".to_owned(),
        ]);
        // These are variables, because an etcd or an earlier release would refuse the flags.
        let Knobs { early_election, propose_again, relay, plain_member, auto_repair, auto_rejoin, .. } = self.knobs;
        let failover = [("early-election", early_election), ("propose-again", propose_again), ("peer-relay", relay)];
        let failover = failover.map(|(flag, knob)| (flag, if plain_member == *number { 0 } else { knob }));
        for (flag, knob) in failover.into_iter().chain([("auto-repair", auto_repair), ("auto-rejoin", auto_rejoin)]) {
            if !self.setup.flags.iter().any(|given| given.contains(flag)) {
                command.env(format!("ETCD_{}", flag.to_uppercase().replace('-', "_")), (knob > 0).to_string());
            }
        }
        command.args(member.has_replica_flag.get().then_some("--replica"));
        command.args(self.tls.iter().flat_map(|tls| &tls.flags)).args(&self.setup.flags);
        let log = File::options().create(true).append(true).open(self.log_path(*number))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        Process::start(command, member.disk.clone(), self.disk_calls)
    }

    /// Learns the membership from this member. A change may take effect although its request has failed.
    ///
    /// The list is not linearizable, because the quorum may need a member that starts only once it is listed. A member
    /// that lags can only postpone a change here.
    pub(crate) async fn list_members(&self, at: u64) -> Result<(), String> {
        let list: MemberListResponse =
            self.admin(at, "Cluster/MemberList", MemberListRequest { linearizable: false }).await?;
        for member in self.members.iter().filter(|member| member.place.get() != Place::Gone) {
            match list.members.iter().find(|listed| listed.peer_ur_ls.contains(&member.relay_url)) {
                Some(listed) => {
                    member.id.set(listed.id);
                    let is_learner = listed.is_learner && member.place.get() != Place::Voter;
                    member.place.set(if is_learner { Place::Learner } else { Place::Voter });
                    member.is_joining.update(|is_joining| is_joining && listed.name.is_empty());
                }
                None if member.belongs() && member.may_be_removed.get() => member.place.set(Place::Gone),
                None => {}
            }
        }
        Ok(())
    }

    pub(crate) async fn change(&self, change: Change, number: u64, by: u64) -> Result<(), String> {
        let (member, id) = (self.member(number), self.member(number).id.get());
        self.has_changes.set(true);
        match change {
            Change::Add | Change::Learner | Change::Replica if member.place.get() != Place::Spare => {
                Err(format!("{number} is no spare"))
            }
            Change::Add | Change::Learner | Change::Replica => {
                member.has_replica_flag.set(change == Change::Replica);
                let add =
                    MemberAddRequest { peer_ur_ls: vec![member.relay_url.clone()], is_learner: change != Change::Add };
                let added: lockstep_proto::etcdserverpb::MemberAddResponse =
                    self.admin(by, "Cluster/MemberAdd", add).await?;
                member.id.set(added.member.map_or(0, |added| added.id));
                member.place.set(if change == Change::Add { Place::Voter } else { Place::Learner });
                Ok(())
            }
            Change::Promote => self.admin(by, "Cluster/MemberPromote", MemberPromoteRequest { id }).await,
            Change::Remove => {
                member.may_be_removed.set(true);
                self.admin(by, "Cluster/MemberRemove", MemberRemoveRequest { id }).await
            }
        }
    }

    pub(crate) async fn until_serving(&self, member: u64) -> Result<(), String> {
        let read = RangeRequest { key: "\0".into(), ..Default::default() };
        self.patiently(async || self.admin(member, "KV/Range", read.clone()).await).await
    }

    pub(crate) async fn move_leader(&self, from: u64, to: u64) -> Result<(), String> {
        self.admin(from, "Maintenance/MoveLeader", MoveLeaderRequest { target_id: self.member(to).id.get() }).await
    }

    /// Every scenario begins with member 1 as its leader. Succeeds if it is, and otherwise works towards that.
    pub(crate) async fn let_first_lead(&self) -> Result<(), String> {
        let status: StatusResponse = self.admin(1, "Maintenance/Status", StatusRequest::default()).await?;
        match self.members.iter().find(|member| member.belongs() && member.id.get() == status.leader) {
            Some(Member { number: 1, .. }) => return Ok(()),
            Some(leader) => self.move_leader(leader.number, 1).await?,
            None => {}
        }
        Err("member 1 does not lead".to_owned())
    }

    pub(crate) fn show_health(&self) {
        let mut health = Health::default();
        for member in &self.members {
            let runs = member.process.borrow().as_ref().is_some_and(|process| !process.is_paused());
            if !runs || member.client_cuts.get() > 0 {
                health.members.insert(member.number, Condition::Faulty);
            } else if member.disk.is_faulty() {
                health.members.insert(member.number, Condition::Stalled);
            }
            let links = self.members.iter().map(|to| (member.number, to.number));
            let states = links.map(|link| (link, self.wire.state(link)));
            health.links.extend(states.filter(|(_, state)| *state != LinkState::Healthy));
        }
        self.record().show(&Seen::Health(&health));
    }
}
