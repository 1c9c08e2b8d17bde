//! A cluster that only a script drives: every tick, delivery, fsync and crash is a command.
//!
//! [`ScriptedCluster::run`] executes one command and returns what happened, in etcd's notation. The scripts in
//! `tests/core/scripts` use it; `ScriptedCluster::HELP` documents the commands.
//!
//! After each command, the consensus stage of each affected member processes its inputs at once, without a command
//! of its own. The other steps of a member are commands: append, fsync, apply, and the store's commit. So a script
//! can crash a member between any two of these steps. A crash at any other moment would have the same effect as one
//! of these crashes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;
use std::sync::Arc;

use lockstep_core::member::boot::STORE_PATH;
use lockstep_core::member::membership::{ChangeContext, Member};
use lockstep_core::member::ops::op;
use lockstep_core::member::raft::{Input, Role, Yielded};
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::{RangeOptions, Read};
use lockstep_core::ports::clock::Instant;
use lockstep_core::ports::dice::SeededDice;
use lockstep_core::ports::network::Links;
use lockstep_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest, request_op,
};
use lockstep_proto::raftpb::{ConfChange, ConfChangeType, Message, MessageType};
use rand_chacha::ChaCha8Rng;
use rand_core::SeedableRng;

use lockstep_sim::check::Jury;
use lockstep_sim::disk::{Loss, MemDisk, chance};
use lockstep_sim::member::{Event, Setup, SimMember};
use lockstep_sim::notation;
use lockstep_sim::requests::{bytes, holds, put};

mod stalls;

const TICK_MS: u64 = 100;
const REQUEST_TIMEOUT_MS: u64 = 7_000;
/// If a cluster is still active after this many rounds of `stabilize`, it is considered to be in an endless loop.
const STABILIZE_ROUNDS: usize = 200;

type Result<T> = std::result::Result<T, String>;

/// A cluster that executes the commands of a script.
#[derive(Default)]
pub struct ScriptedCluster {
    members: BTreeMap<u64, Slot>,
    /// Messages in flight on each link, in the order in which they were sent.
    links: BTreeMap<(u64, u64), VecDeque<Message>>,
    held: BTreeSet<(u64, u64)>,
    /// The group of each member during a partition. Members of different groups cannot communicate.
    groups: BTreeMap<u64, usize>,
    /// (member, id of a request or read at this member) -> the name that is printed for it, and the key to read.
    /// For a request, the key is empty.
    names: BTreeMap<(u64, u64), (String, String)>,
    requests: usize,
    reads: usize,
    saved: BTreeMap<String, MemDisk>,
    /// The configuration of the members.
    setup: Setup,
    jury: Option<Jury>,
    out: String,
}

struct Slot {
    member: SimMember,
    ticks: u64,
}

impl Slot {
    fn now(&self) -> Instant {
        Instant(self.ticks * TICK_MS)
    }
}

impl ScriptedCluster {
    pub(crate) const HELP: &str = "\
cluster N [name=value ...]     N members, booted, with the bootstrap entries applied; options: see `fn cluster`
tick ID [COUNT]                COUNT ticks of its clock (1 by default)
campaign ID                    ticks until the member asks for (pre-)votes
deliver A->B [all|first|NTH]   deliver messages (all by default)
deliver-together ID            deliver all messages for the member in one step of consensus
drop A->B [all|first|NTH]      lose messages (all by default)
dup A->B [NTH]                 duplicate a message in flight
hold A->B, release A->B        exclude a link from `stabilize`; include it again
inflight                       print the messages in flight
append ID, fsync ID            write waiting entries to the log; make them durable
apply ID [COUNT]               apply COUNT batches of committed entries (all by default), and install a snapshot
seal ID, backend ID, commit ID close a batch of the store; commit it to redb; both
compact-step ID                one step of the current compaction
stabilize [ID ...]             deliver, append, fsync and apply until nothing is left to do (the store does not commit)
run TICKS [STALL ...]          ticks of all clocks, with all work and commits; prints only what concerns the leadership
                               and clients. A STALL is log:ID, store:ID, apply:ID, appends:ID (its entries are lost),
                               slow:ID (its entries stay in transit, and so does what is behind them on their stream),
                               or etcd:ID (it reports nothing to its leader)
priority ID N                  the leader priority of a member that is down
flip ID TEXT                   flip a bit after each TEXT in the store's file; the member then verifies its store
put ID K V, delete ID K, cas ID K OLD NEW, compact ID REV; the value x*9 is nine x
read ID K, get ID K            a linearizable read; a serializable read
transfer FROM TO|any           transfer leadership
detour ID [PEER]               ID takes PEER to be behind a relay, or nobody; messages go as before
disconnect ID FROM             ID notices that a connection with FROM has ended
add ID NEW, learner ID NEW     ask ID to add a voter or a learner; `join NEW` then boots it with an empty disk
join NEW replica               the same with --replica; it publishes its role
promote ID WHO, remove ID WHO, update ID WHO  ask ID for another membership change
members                        the membership that each member has applied
crash ID lose|keep|torn|prefix power failure; restart ID; wipe ID
save ID NAME, load ID NAME PATH  save the disk of a member; restore a directory or file of it while the member is down
partition 1 2 | 3, heal
status [ID ...], log ID, hash
quiet COMMAND                  without output";

    /// The jury sees what the members do.
    pub fn new(jury: Option<Jury>) -> ScriptedCluster {
        ScriptedCluster { jury, ..ScriptedCluster::default() }
    }

    /// Executes one command. Returns what happened, or why the command is invalid.
    pub fn run(&mut self, command: &str) -> std::result::Result<String, String> {
        let words: Vec<&str> = command.split_whitespace().collect();
        let (quiet, words) = match words.as_slice() {
            ["quiet", rest @ ..] => (true, rest),
            all => (false, all),
        };
        self.out.clear();
        self.command(words)?;
        let out = std::mem::take(&mut self.out);
        Ok(if quiet { String::new() } else { out })
    }

    fn command(&mut self, words: &[&str]) -> Result<()> {
        let Some((name, args)) = words.split_first() else { return Ok(()) };
        match (*name, args) {
            ("cluster", [count, options @ ..]) => self.cluster(number(count)?, options)?,
            ("tick", [id, rest @ ..]) => {
                let count = rest.first().map_or(Ok(1), |n| number(n))?;
                self.tick(self.id(id)?, count);
            }
            ("campaign", [id]) => self.campaign(self.id(id)?)?,
            ("deliver", [link, rest @ ..]) => {
                for message in self.take(self.link(link)?, rest.first().copied())? {
                    self.arrive(message);
                }
            }
            ("deliver-together", [id]) => {
                let id = self.id(id)?;
                for (_, messages) in self.links.iter_mut().filter(|(link, _)| link.1 == id) {
                    for message in messages.drain(..) {
                        let member = &mut self.members.get_mut(&id).expect("checked").member;
                        member.input(Input::Message(Box::new(message)));
                    }
                }
                self.step(id);
            }
            ("drop", [link, rest @ ..]) => drop(self.take(self.link(link)?, rest.first().copied())?),
            ("dup", [link, rest @ ..]) => {
                let link = self.link(link)?;
                let nth = rest.first().map_or(Ok(1), |n| number(n))? as usize;
                let messages = self.links.entry(link).or_default();
                let copy = messages.get(nth.wrapping_sub(1)).cloned().ok_or("there is no such message")?;
                messages.push_back(copy);
            }
            ("hold", [link]) => _ = self.held.insert(self.link(link)?),
            ("release", [link]) => _ = self.held.remove(&self.link(link)?),
            ("inflight", []) => {
                for message in self.links.values().flatten() {
                    line(&mut self.out, notation::message(message));
                }
            }
            ("append", [id]) => self.stage(id, |slot| slot.member.append(usize::MAX))?,
            ("fsync", [id]) => self.stage(id, |slot| slot.member.fsync())?,
            ("apply", [id, rest @ ..]) => {
                let count = rest.first().map_or(Ok(u64::MAX), |n| number(n))?;
                self.stage(id, |slot| {
                    let mut events = slot.member.apply(count as usize);
                    while slot.member.waits_to_install() {
                        events.extend(slot.member.store_commit());
                        events.extend(slot.member.apply(usize::MAX));
                    }
                    events
                })?;
            }
            ("seal", [id]) => self.stage(id, |slot| {
                slot.member.commit_due();
                slot.member.apply(usize::MAX)
            })?,
            ("backend", [id]) => self.stage(id, |slot| {
                let mut events = slot.member.store_commit();
                events.extend(slot.member.apply(usize::MAX));
                events
            })?,
            ("commit", [id]) => {
                self.command(&["seal", id])?;
                self.command(&["backend", id])?;
            }
            ("compact-step", [id]) => self.stage(id, |slot| {
                slot.member.compaction_due();
                let mut events = slot.member.apply(usize::MAX);
                // The step has only begun to hash the history.
                if slot.member.queues().jobs > 0 {
                    slot.member.compaction_due();
                    events.extend(slot.member.apply(usize::MAX));
                }
                events
            })?,
            ("run", [ticks, stalled @ ..]) => self.run_for(number(ticks)?, stalled)?,
            ("flip", [id, text]) => self.flip(self.id(id)?, text.as_bytes())?,
            ("priority", [id, priority]) => {
                let id = self.id(id)?;
                let slot = self.down(id)?;
                let setup = Setup { priority: number(priority)?, ..slot.member.setup().clone() };
                let disk = slot.member.disk().clone();
                slot.member = SimMember::new(id, setup);
                slot.member.replace_disk(disk);
            }
            ("stabilize", ids) => self.stabilize(ids)?,
            ("put", [id, key, value]) => self.propose(id, put(key, &repeated(value)))?,
            ("delete", [id, key]) => {
                let delete = DeleteRangeRequest { key: bytes(key), ..Default::default() };
                self.propose(id, InternalRaftRequest { delete_range: Some(delete), ..Default::default() })?;
            }
            ("cas", [id, key, old, new]) => self.propose(id, compare_and_swap(key, old, new))?,
            ("compact", [id, revision]) => {
                let compaction = CompactionRequest { revision: number(revision)? as i64, physical: false };
                self.propose(id, InternalRaftRequest { compaction: Some(compaction), ..Default::default() })?;
            }
            ("read", [id, key]) => self.read(self.id(id)?, key)?,
            ("get", [id, key]) => {
                let id = self.id(id)?;
                let view = self.members[&id].member.view().ok_or("the member is down")?;
                line(&mut self.out, format!("{id:x} Get {}", look_up(&view, key)));
            }
            ("add" | "learner" | "promote" | "remove" | "update", [id, who]) => {
                self.change(name, self.id(id)?, number(who)?)?;
            }
            ("join", [id]) => self.start(number(id)?, Setup { joins: true, ..self.setup.clone() })?,
            ("join", [id, "replica"]) => {
                let id = number(id)?;
                let mut member = SimMember::new(id, Setup { joins: true, ..self.setup.clone() });
                member.has_replica_flag = true;
                self.members.insert(id, Slot { member, ticks: 0 });
                self.restart(id)?;
                self.submit(id, "role".to_owned(), "", |member, expires| member.publish(id, expires))?;
            }
            ("members", []) => {
                for (id, slot) in &self.members {
                    let Some(membership) = slot.member.membership() else { continue };
                    let member = |m: &Member| format!(" {}{}", m.id, if m.is_learner { "(learner)" } else { "" });
                    let members: String = membership.members().map(member).collect();
                    line(&mut self.out, format!("{id:x}:{members}"));
                }
            }
            ("transfer", [from, to]) => {
                let to = if *to == "any" { 0 } else { self.id(to)? };
                self.input(self.id(from)?, Input::Transfer(to));
            }
            ("detour", [id, peers @ ..]) => {
                let mut links = Links::default();
                links.relayed = peers.iter().map(|peer| Ok((self.id(peer)?, 0))).collect::<Result<_>>()?;
                self.stage(id, |slot| {
                    slot.member.set_links(links);
                    Vec::new()
                })?;
            }
            ("disconnect", [id, from]) => {
                let from = self.id(from)?;
                self.input(self.id(id)?, Input::Disconnected(from));
            }
            ("crash", [id, how]) => self.crash(self.id(id)?, how)?,
            ("restart", [id]) => self.restart(self.id(id)?)?,
            ("wipe", [id]) => self.down(self.id(id)?)?.member.replace_disk(MemDisk::new()),
            ("save", [id, name]) => {
                let disk = self.members[&self.id(id)?].member.disk().fork();
                self.saved.insert((*name).to_owned(), disk);
            }
            ("load", [id, name, path]) => self.load(self.id(id)?, name, path)?,
            ("partition", groups) => {
                self.groups.clear();
                for (group, ids) in groups.split(|word| *word == "|").enumerate() {
                    for id in ids {
                        self.groups.insert(self.id(id)?, group);
                    }
                }
                self.links.retain(|(from, to), _| self.groups.get(from) == self.groups.get(to));
            }
            ("heal", []) => self.groups.clear(),
            ("status", ids) => {
                for id in self.ids(ids)? {
                    let status = self.members[&id].member.status();
                    line(&mut self.out, status.map_or(format!("{id:x}: down"), |s| notation::status(&s)));
                }
            }
            ("log", [id]) => {
                let member = &self.members[&self.id(id)?].member;
                let state = member.log_hard_state().ok_or("the member is down")?;
                line(&mut self.out, notation::hard_state(&state));
                for entry in member.log_entries().map_err(|e| e.to_string())? {
                    line(&mut self.out, notation::entry(&entry));
                }
            }
            ("hash", []) => self.hash()?,
            _ => return Err(format!("unknown command {:?}; the commands are\n{}", words.join(" "), Self::HELP)),
        }
        Ok(())
    }

    /// Replaces the cluster by a new one whose members have started. The options set fields of [`Setup`]:
    ///
    /// * `election`, `heartbeat`: Raft's election timeout and heartbeat interval, in ticks;
    /// * `prevote`, `checkquorum`: 1 for on, 0 for off;
    /// * `cache`: how many bytes of applied entries are kept in memory;
    /// * `slack`, `slackbytes`: how many entries, and how many bytes, the log keeps below the store's durable
    ///   index;
    /// * `catchup`: how many entries the log keeps in addition to `slack`, for followers that respond;
    /// * `backlog`: how many bytes of entries may wait for the store;
    /// * `segment`: the size of a log segment, in bytes;
    /// * `seed`: the seed of the election timeouts.
    fn cluster(&mut self, members: u64, options: &[&str]) -> Result<()> {
        let mut setup = Setup { members, ..Setup::default() };
        for option in options {
            let (name, value) = option.split_once('=').ok_or("an option is name=value")?;
            let value = number(value)?;
            match name {
                "election" => setup.raft.election_ticks = value as usize,
                "heartbeat" => setup.raft.heartbeat_ticks = value as usize,
                "prevote" => setup.raft.pre_vote = value != 0,
                "checkquorum" => setup.raft.check_quorum = value != 0,
                "cache" => setup.raft.log_cache_bytes = value,
                "storecache" => setup.store_cache_bytes = value as usize,
                "slack" => setup.raft.log_slack_entries = value,
                "catchup" => setup.raft.log_catch_up_entries = value,
                "slackbytes" => setup.log_slack_bytes = Some(value),
                "backlog" => setup.backlog_bytes = Some(value),
                "segment" => setup.segment_bytes = value,
                "seed" => setup.raft.dice = Arc::new(SeededDice::new(value)),
                _ => return Err(format!("there is no option {name}")),
            }
        }
        *self = ScriptedCluster { setup: setup.clone(), ..ScriptedCluster::new(self.jury.take()) };
        for id in 1..=members {
            self.start(id, setup.clone())?;
        }
        self.stabilize(&[])?;
        self.out.clear();
        Ok(())
    }

    fn start(&mut self, id: u64, setup: Setup) -> Result<()> {
        self.members.insert(id, Slot { member: SimMember::new(id, setup), ticks: 0 });
        self.restart(id)
    }

    fn flip(&mut self, id: u64, text: &[u8]) -> Result<()> {
        let member = &self.members[&id].member;
        let (view, disk) = (member.view().ok_or("the member is down")?, member.disk());
        let file = disk.contents(STORE_PATH).map_err(|error| error.to_string())?;
        for at in (0..file.len()).filter(|at| file[..*at].ends_with(text)) {
            disk.flip_bit(STORE_PATH, at as u64, 0).map_err(|error| error.to_string())?;
        }
        view.verify(Default::default(), usize::MAX);
        let state = if view.review_damage().is_some() { "damaged" } else { "sound" };
        line(&mut self.out, format!("{id:x} is {state}"));
        Ok(())
    }

    fn tick(&mut self, id: u64, count: u64) {
        for _ in 0..count {
            self.members.get_mut(&id).expect("checked").ticks += 1;
            self.input(id, Input::Tick);
        }
    }

    fn campaign(&mut self, id: u64) -> Result<()> {
        let before = self.members[&id].member.status().ok_or("the member is down")?;
        for _ in 0..1_000 {
            self.tick(id, 1);
            let Some(now) = self.members[&id].member.status() else { return Ok(()) };
            if now.role != Role::Follower && (now.role, now.term) != (before.role, before.term) {
                return Ok(());
            }
        }
        Err(format!("member {id} does not campaign"))
    }

    fn propose(&mut self, id: &str, request: InternalRaftRequest) -> Result<()> {
        let id = self.id(id)?;
        self.requests += 1;
        self.submit(id, format!("q{}", self.requests), "", |member, expires| member.propose(request, expires))
    }

    fn change(&mut self, kind: &str, id: u64, who: u64) -> Result<()> {
        let url = if kind == "update" { format!("http://m{who}:2390") } else { format!("http://m{who}:2380") };
        let member = Member { id: who, peer_urls: vec![url], is_learner: kind == "learner", ..Member::default() };
        let context = ChangeContext { member, is_promote: kind == "promote", max_learners: None };
        let kind = match kind {
            "learner" => ConfChangeType::ConfChangeAddLearnerNode,
            "remove" => ConfChangeType::ConfChangeRemoveNode,
            "update" => ConfChangeType::ConfChangeUpdateNode,
            _ => ConfChangeType::ConfChangeAddNode,
        };
        let change = ConfChange {
            id: None,
            r#type: Some(kind as i32),
            node_id: Some(who),
            context: Some(context.to_json().into()),
        };
        self.requests += 1;
        self.submit(id, format!("q{}", self.requests), "", |member, at| member.propose_conf_change(change, at))
    }

    fn read(&mut self, id: u64, key: &str) -> Result<()> {
        self.reads += 1;
        self.submit(id, format!("r{}", self.reads), key, SimMember::read)
    }

    /// Hands a request or a read to the member, and remembers its name.
    fn submit(
        &mut self,
        id: u64,
        name: String,
        key: &str,
        send: impl FnOnce(&mut SimMember, Instant) -> Option<u64>,
    ) -> Result<()> {
        let slot = self.members.get_mut(&id).expect("checked");
        let expires = Instant(slot.now().0 + REQUEST_TIMEOUT_MS);
        let sent = send(&mut slot.member, expires).ok_or("the member is down")?;
        self.names.insert((id, sent), (name, key.to_owned()));
        self.step(id);
        Ok(())
    }

    fn stage(&mut self, id: &str, work: impl FnOnce(&mut Slot) -> Vec<Event>) -> Result<()> {
        let id = self.id(id)?;
        let events = work(self.members.get_mut(&id).expect("checked"));
        self.happened(id, events);
        self.step(id);
        Ok(())
    }

    fn input(&mut self, id: u64, input: Input) {
        self.members.get_mut(&id).expect("checked").member.input(input);
        self.step(id);
    }

    fn step(&mut self, id: u64) {
        let slot = self.members.get_mut(&id).expect("checked");
        let now = slot.now();
        let events = slot.member.step(now);
        self.jury.iter_mut().for_each(|it| it.see_step(&slot.member));
        self.happened(id, events);
    }

    fn arrive(&mut self, message: Message) {
        if self.members.get(&message.to()).is_some_and(|slot| slot.member.is_up()) {
            self.input(message.to(), Input::Message(Box::new(message)));
        }
    }

    fn happened(&mut self, id: u64, events: Vec<Event>) {
        for event in events {
            self.jury.iter_mut().for_each(|it| it.see_event(id, &event));
            let said = match event {
                Event::Send(message) => {
                    let link = (message.from(), message.to());
                    let mut said = notation::message(&message);
                    let receiver_is_up = self.members.get(&link.1).is_some_and(|slot| slot.member.is_up());
                    if self.is_cut(link) || !receiver_is_up {
                        said.push_str(" (lost)");
                    } else {
                        self.links.entry(link).or_default().push_back(*message);
                    }
                    said
                }
                Event::Persist(persist) => format!("{id:x} Persist {}", notation::persist(&persist)),
                Event::Committed(entries) => format!("{id:x} Commit [{}]", notation::entries(&entries)),
                Event::Fetch(fetch) => format!("{id:x} Fetch [{}, {})", fetch.low, fetch.high),
                Event::Release(index) => format!("{id:x} Release up to {index}"),
                Event::ReadIndex { reads, index } => {
                    let names: Vec<&str> = reads.iter().map(|read| self.name(id, *read).0).collect();
                    format!("{id:x} ReadIndex {} Index:{index}", names.join(" "))
                }
                Event::ReadView { read, view, .. } => {
                    let (name, key) = self.name(id, read);
                    format!("{id:x} Read {name} Applied:{} {}", view.applied_index(), look_up(&view, key))
                }
                Event::Published(_) | Event::Synced(_) | Event::Server(_) => {
                    continue;
                }
                // Not printed: scripts raise no alarms, and the command `members` prints the membership.
                Event::Alarms { .. } | Event::Members { .. } => continue,
                Event::Applied { index } => format!("{id:x} Applied:{index}"),
                Event::Reply { request, result } => {
                    format!("{id:x} Reply {} {}", self.name(id, request).0, notation::reply(&result))
                }
                Event::Batch { consistent_index } => format!("{id:x} Batch up to {consistent_index}"),
                Event::StoreDurable(index) => format!("{id:x} StoreDurable:{index}"),
                Event::SnapshotEnded { sender, ok } => {
                    if let Some(slot) = self.members.get_mut(&sender) {
                        slot.member.input(Input::SnapshotSent { to: id, ok });
                    }
                    format!("{id:x} Snapshot of {sender:x} {}", if ok { "taken" } else { "refused" })
                }
                Event::Installed(index) => format!("{id:x} Installed:{index}"),
                Event::Yielded(Yielded { to, reason }) => format!("{id:x} Yields to {to:x}: {reason}"),
                Event::Died(reason) => {
                    self.links.retain(|(_, to), _| *to != id);
                    format!("{id:x} Died: {reason}")
                }
            };
            line(&mut self.out, said);
        }
    }

    fn stabilize(&mut self, only: &[&str]) -> Result<()> {
        let ids = self.ids(only)?;
        for _ in 0..STABILIZE_ROUNDS {
            let mut moved = false;
            for id in &ids {
                let arriving = self.take_arriving(*id);
                moved |= !arriving.is_empty();
                for message in arriving {
                    self.arrive(message);
                }
                moved |= self.work(*id);
            }
            if !moved {
                return Ok(());
            }
        }
        Err("the cluster does not become quiet".into())
    }

    /// Lets the member append, fsync and apply until nothing is left to do. The store does not commit. Returns
    /// whether there was any work.
    fn work(&mut self, id: u64) -> bool {
        let mut moved = false;
        loop {
            let member = &mut self.members.get_mut(&id).expect("checked").member;
            let events = member.work_without_commit();
            if events.is_none() && member.queues().inputs == 0 {
                return moved;
            }
            moved = true;
            self.happened(id, events.unwrap_or_default());
            self.step(id);
        }
    }

    fn crash(&mut self, id: u64, how: &str) -> Result<()> {
        let loss = match how {
            "lose" => Loss::Everything,
            "keep" => Loss::Nothing,
            "torn" => Loss::Sectors,
            "prefix" => Loss::Prefix,
            _ => return Err(format!("{how:?} is not one of lose, keep, torn and prefix")),
        };
        let slot = self.members.get_mut(&id).expect("checked");
        let mut rng = ChaCha8Rng::seed_from_u64(slot.ticks ^ (id << 32));
        let mut chance = chance(&mut rng);
        // With `torn`, the disk first asks what happens to the unsynced data of each file. This question has four
        // answers: 0 (all is lost), 1 (all is kept), 2 and 3 (it is torn, coarsely or sector by sector). Scripts
        // always get 3.
        slot.member.crash(loss, &mut |bound| if loss == Loss::Sectors && bound == 4 { 3 } else { chance(bound) });
        // Connections end with the process. So messages in flight to the crashed member are lost, and a member that
        // was sending it a snapshot learns that the transfer failed.
        let is_snapshot = |message: &Message| message.r#type() == MessageType::MsgSnap;
        let lost = self.links.extract_if(.., |(_, to), _| *to == id);
        let senders: Vec<u64> = lost.filter(|(_, on)| on.iter().any(is_snapshot)).map(|((from, _), _)| from).collect();
        for sender in senders {
            self.input(sender, Input::SnapshotSent { to: id, ok: false });
        }
        Ok(())
    }

    fn restart(&mut self, id: u64) -> Result<()> {
        match self.down(id)?.member.boot() {
            Ok(events) => {
                self.jury.iter_mut().for_each(|it| it.see_boot(&self.members[&id].member));
                self.happened(id, events);
                self.step(id);
            }
            Err(reason) => line(&mut self.out, format!("{id:x} does not start: {reason}")),
        }
        Ok(())
    }

    fn load(&mut self, id: u64, name: &str, path: &str) -> Result<()> {
        let from = self.saved.get(name).cloned().ok_or("nothing was saved under that name")?;
        let to = self.down(id)?.member.disk().clone();
        let below = |file: &String| file.starts_with(path);
        for file in to.files().iter().filter(|f| below(f)) {
            lockstep_core::ports::disk::Disk::remove(&to, file).map_err(|e| e.to_string())?;
        }
        for file in from.files().iter().filter(|f| below(f)) {
            let contents = from.contents(file).map_err(|e| e.to_string())?;
            to.plant(file, &contents).map_err(|e| e.to_string())?;
        }
        // The loaded files are durable already, but the removals above may not be. A crash that loses nothing makes
        // them durable, too.
        to.crash(Loss::Nothing, &mut |_| 0);
        Ok(())
    }

    fn hash(&mut self) -> Result<()> {
        let mut said = Vec::new();
        for (id, slot) in &self.members {
            let Some(view) = slot.member.view() else { continue };
            let hash = view.hash_kv(0).map_err(|e| e.to_string())?;
            said.push((format!("applied:{} rev:{} hash:{:08x}", view.applied_index(), view.rev(), hash.hash), *id));
        }
        let different: BTreeSet<&String> = said.iter().map(|(what, _)| what).collect();
        if different.len() == 1 {
            line(&mut self.out, format!("all: {}", said[0].0));
        } else {
            for (what, id) in said {
                line(&mut self.out, format!("{id:x}: {what}"));
            }
        }
        Ok(())
    }

    fn down(&mut self, id: u64) -> Result<&mut Slot> {
        let slot = self.members.get_mut(&id).expect("checked");
        if slot.member.is_up() { Err(format!("member {id} is running")) } else { Ok(slot) }
    }

    fn take(&mut self, link: (u64, u64), which: Option<&str>) -> Result<Vec<Message>> {
        let messages = self.links.entry(link).or_default();
        match which {
            None | Some("all") => Ok(std::mem::take(messages).into()),
            Some(which) => {
                let nth = if which == "first" { 1 } else { number(which)? as usize };
                let message = messages.remove(nth.wrapping_sub(1)).ok_or("there is no such message")?;
                Ok(vec![message])
            }
        }
    }

    /// Takes the messages for this member from all links that are not held.
    fn take_arriving(&mut self, id: u64) -> Vec<Message> {
        let links = self.links.iter_mut().filter(|(link, _)| link.1 == id && !self.held.contains(link));
        links.flat_map(|(_, messages)| std::mem::take(messages)).collect()
    }

    fn is_cut(&self, (from, to): (u64, u64)) -> bool {
        self.groups.get(&from) != self.groups.get(&to)
    }

    fn name(&self, member: u64, id: u64) -> (&str, &str) {
        self.names.get(&(member, id)).map_or(("?", ""), |(name, key)| (name, key))
    }

    fn id(&self, word: &str) -> Result<u64> {
        let id = number(word)?;
        if self.members.contains_key(&id) { Ok(id) } else { Err(format!("there is no member {id}")) }
    }

    /// The members that these words name; all members if there are no words.
    fn ids(&self, words: &[&str]) -> Result<BTreeSet<u64>> {
        if words.is_empty() {
            return Ok(self.members.keys().copied().collect());
        }
        words.iter().map(|word| self.id(word)).collect()
    }

    fn link(&self, word: &str) -> Result<(u64, u64)> {
        let (from, to) = word.split_once("->").ok_or("a link is A->B")?;
        Ok((self.id(from)?, self.id(to)?))
    }
}

/// The request for a txn that puts `new` if the key's value is `old`.
fn compare_and_swap(key: &str, old: &str, new: &str) -> InternalRaftRequest {
    let put = PutRequest { key: bytes(key), value: bytes(new), ..Default::default() };
    let success = vec![op(request_op::Request::RequestPut(put))];
    let txn = TxnRequest { compare: vec![holds(key, Some(old))], success, failure: vec![] };
    InternalRaftRequest { txn: Some(txn), ..Default::default() }
}

fn look_up(view: &View, key: &str) -> String {
    match view.range(key.as_bytes(), b"", RangeOptions::default()) {
        Ok(found) => match found.kvs.first() {
            Some(kv) => format!("rev:{} {key}={}", found.rev, notation::text(&kv.value)),
            None => format!("rev:{} {key} is not there", found.rev),
        },
        Err(error) => format!("{key}: {error}"),
    }
}

/// Expands `x*1000` to a thousand x.
fn repeated(value: &str) -> String {
    match value.split_once('*') {
        Some((unit, count)) if count.parse::<usize>().is_ok() => unit.repeat(count.parse().expect("checked")),
        _ => value.to_owned(),
    }
}

fn number(word: &str) -> Result<u64> {
    word.parse().map_err(|_| format!("{word:?} is not a number"))
}

fn line(out: &mut String, what: String) {
    writeln!(out, "{what}").expect("writing to a string cannot fail");
}
