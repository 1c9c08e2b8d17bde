//! A process until it has booted: carries out the steps of the core's [`Start`].

use lockstep_core::member::life_cycle::callers::{Caller, LISTEN_MS};
use lockstep_core::member::life_cycle::evidence::{Boot, Entry};
use lockstep_core::member::life_cycle::{LogEnd, Seat, Start, Step};
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::border::Border;
use lockstep_core::member::membership::generation::Generation;
use lockstep_core::member::membership::guard::{ForeignCluster, Guard, Local, judge};
use lockstep_core::member::repair::rejoin::Heard;
use lockstep_core::member::{boot, bump};
use lockstep_core::wal::Wal;

use super::events::What;
use super::fleet::deeds::Deed;
use super::process::{NO_START, REFUSED};
use super::site::{Failure, Site};
use super::state::naming::{TOKEN, home};
use super::state::peering::Peering;
use super::{Simulation, drawing, guard, v2};
use crate::check::Seen;
use crate::choices::Point;
use crate::facts::{BUG, Fact};
use crate::fault::change::peer_url;
use crate::knobs::BEAT_US;
use crate::member::Event;

impl Simulation {
    pub(super) fn start(&mut self, at: u64) -> Result<(), Failure> {
        self.site.machine(at).starting = false;
        if !self.site.is_wanted(at) || self.site.machines[&at].has_process() {
            return Ok(());
        }
        self.observe(at, Deed::Starts);
        let start = self.site.examine(at);
        start.note_flags();
        self.follow(at, start)
    }

    /// An empty member may have listened for callers long enough.
    pub(super) fn end_listening(&mut self, at: u64) -> Result<(), Failure> {
        let now_us = self.site.now_us;
        let Some((_, callers)) = self.site.machine(at).callers.take_if(|(until_us, _)| *until_us <= now_us) else {
            return Ok(());
        };
        if self.site.is_wanted(at) { self.bootstrap(at, &callers) } else { Ok(()) }
    }

    pub(super) fn bootstrap(&mut self, at: u64, callers: &[Caller]) -> Result<(), Failure> {
        let site = &mut self.site;
        let (local, members) = site.initial(at, &site.machines[&at].flags.named);
        if let Some(seat) = Seat::resumed(&site.files_of(at), local, &members) {
            return self.join(at, seat);
        }
        let peers = if site.has_guards { &members[..] } else { &[] };
        let asked = site.ask_peers(at, local, peers, ForeignCluster::Tolerate { token: TOKEN });
        if let Err(why) = asked.and_then(|()| callers.iter().try_for_each(|caller| caller.admits(local, &members))) {
            return self.refuse(at, &why, Some(REFUSED));
        }
        let heard = Vec::from_iter(peers.iter().map(|peer| site.hear(at, &peer.peer_urls[0])));
        self.observe(at, Deed::Bootstraps);
        self.join(at, Seat::initial(local, members, &heard))
    }

    pub(super) fn join(&mut self, at: u64, seat: Seat) -> Result<(), Failure> {
        self.boot(at, Some(seat), self.site.examine(at))
    }

    fn follow(&mut self, at: u64, mut start: Start) -> Result<(), Failure> {
        loop {
            match start.step() {
                Step::Tidy => {
                    if start.evidence().entry == Entry::Gone {
                        self.observe(at, Deed::DropsMarker);
                    }
                    if let Err(error) = start.tidy() {
                        return self.refuse(at, &error.to_string(), None);
                    }
                }
                Step::Survey { urls, .. } => self.site.survey(at, &mut start, &urls),
                // The supervisor's restarts stand for the pauses.
                Step::Compare { wait: Some(why), .. } | Step::Refuse(why) => {
                    return self.refuse(at, &why, (start.evidence().boot != Boot::Untried).then_some(NO_START));
                }
                Step::Compare { urls, .. } => {
                    let replies = Vec::from_iter(urls.iter().map(|url| self.site.log_end(at, url)));
                    start.hear_ends(LogEnd::of_files(&self.site.files_of(at)), &replies);
                }
                Step::Repair { part, symptom, reason } => return self.begin_repair(at, start, part, symptom, &reason),
                Step::Join { owner } => return self.identify(at, owner, start),
                Step::Boot { .. } => return self.boot(at, None, start),
                Step::StayOut => return self.refuse(at, "a recovery has left it out", Some(NO_START)),
                Step::Run { .. } => unreachable!("a boot does not follow the table any further"),
            }
        }
    }

    /// `owner` is that of an empty log.
    fn identify(&mut self, at: u64, owner: Option<u64>, start: Start) -> Result<(), Failure> {
        self.observe(at, Deed::IsEmpty);
        if self.site.knobs.auto_rejoin > 0 && !self.site.machines[&at].flags.needs_no_sponsor {
            self.find_place(at, owner, start);
            return Ok(());
        }
        let site = &mut self.site;
        let (own, joins) = (site.machines[&at].home, site.machines[&at].flags.joins);
        // In the beginning of a run, nobody could call.
        if !joins && site.has_guards && site.now_us > 0 {
            // Members dial once a tick here, and not ten times a second.
            let wait_us = 1_000 * LISTEN_MS.max(2 * site.knobs.heartbeat_ms);
            site.machine(at).callers = Some((site.now_us + wait_us, Vec::new()));
            site.after(wait_us, at, 0, What::EndListening);
            return Ok(());
        }
        if !joins {
            return self.bootstrap(at, &[]);
        }
        let ask = |peer: u64| {
            let url = peer_url(site.machines[&peer].home);
            let Heard::Cluster { cluster_id, members, .. } = site.hear(at, &url) else { return None };
            let member_id = members.iter().rfind(|member| home(member) == own)?.id;
            Some(Seat::listed(Local { member_id, cluster_id }, members))
        };
        let seat = match site.has_guards {
            true => site.others(at).into_iter().find_map(ask),
            false => Some(Seat::listed(site.initial(at, &[]).0, Vec::new())),
        };
        match seat {
            Some(seat) => self.join(at, seat),
            None => self.refuse(at, "no peer lists it", None),
        }
    }

    fn boot(&mut self, at: u64, seat: Option<Seat>, mut start: Start) -> Result<(), Failure> {
        let (files, forces) = (self.site.files_of(at), start.evidence().forces() && seat.is_none());
        let owner = seat.as_ref().and_then(|_| Some(Wal::owner(&*files.wal_disk, &files.wal_dir).ok()?.member_id));
        let ask = |site: &mut Site| {
            let Some(seat) = &seat else { return Ok(()) };
            let asked = seat.to_ask(owner, site.machines[&at].member.status().as_ref());
            site.ask_peers(at, seat.local, asked, ForeignCluster::Refuse)
        };
        if let Err(why) = ask(&mut self.site) {
            return self.refuse(at, &why, Some(REFUSED));
        }
        let (joins, events) = match self.site.open(at, seat.as_ref(), forces) {
            Ok(opened) => opened,
            Err(error) if error.to_string().contains(BUG) || self.site.machines[&at].member.disk().crashed() => {
                return self.refuse(at, &error.to_string(), Some(NO_START));
            }
            Err(error) => {
                start.failed(&error);
                return self.follow(at, start);
            }
        };
        if let Err(error) = start.booted() {
            return self.refuse(at, &error.to_string(), Some(NO_START));
        }
        self.site.ask_original(at, &mut start);
        let may_run = matches!(start.step(), Step::Run { .. });
        self.observe(at, Deed::Opens { may_run, forces });
        if !may_run {
            self.site.machine(at).member.kill();
            return self.follow(at, start);
        }
        if !self.site.is_wanted(at) {
            return self.refuse(at, "the operator stops it", None);
        }
        if let Err(why) = ask(&mut self.site) {
            return self.refuse(at, &why, Some(REFUSED));
        }
        self.site.machine(at).flags.needs_no_sponsor = false;
        self.site.meet_peers(at, joins);
        self.observe(at, Deed::Boots { forces });
        self.run(at, events)
    }

    fn run(&mut self, at: u64, events: Vec<Event>) -> Result<(), Failure> {
        let now_us = self.site.now_us;
        let machine = self.site.machine(at);
        (machine.boot, machine.excused_beats) = (machine.boot + 1, 0);
        machine.due = Default::default();
        machine.installing = false;
        machine.paused_until_us = 0;
        machine.trouble.clear();
        machine.has_entries = machine.member.log_end() > 0;
        (machine.shown, machine.unaudited_members) = (None, None);
        let boot = machine.boot;
        if self.site.has_guards {
            let newest =
                if self.site.machines[&at].member.is_previous { Generation::PREVIOUS } else { Generation::NEWEST };
            self.site.at_server(at, |server| server.publish(at, newest));
        }
        let line = self.site.trace.line(now_us, format_args!("{at:x} starts, life {boot}"));
        drawing::draw_life(&mut self.site, at, line);
        let member = &self.site.machines[&at].member;
        let log = match member.log_entries() {
            Ok(log) => log,
            Err(why) => return self.exit(at, &format!("cannot read its log back: {why}"), Some("a log is unreadable")),
        };
        let (view, hard_state) = (member.view().expect("it runs"), member.log_hard_state().unwrap_or_default());
        let first = member.log_first();
        self.site.machine(at).stored = view.applied_index();

        self.site.tell_facts(at);
        self.site.show(&Seen::Booted { member: at, first, log: &log, hard_state, view: &view })?;
        v2::show_v2_tree(&mut self.site, at)?;
        self.times.boot(&self.site, at);
        self.site.tell(at, Fact::Quota(self.site.machines[&at].member.setup().quota_bytes));
        self.archives.start_archiver(&mut self.site, at);
        self.start_chores(at);
        self.happened(at, events)?;
        let point = Point::FirstTick { member: at, boot };
        let tick_us = self.site.choices.choose(point, |random| random.below(self.site.knobs.heartbeat_ms * 1_000));
        self.site.after(tick_us, at, boot, What::Tick);
        self.site.after(tick_us + BEAT_US / 2, at, boot, What::Beat);
        self.site.wake(at);
        Ok(())
    }

    fn refuse(&mut self, at: u64, why: &str, objection: Option<&'static str>) -> Result<(), Failure> {
        self.exit(at, &format!("does not start: {why}"), objection)
    }
}

impl Site {
    fn ask_peers(&mut self, at: u64, local: Local, peers: &[Member], foreign: ForeignCluster) -> Result<(), String> {
        let answers = Vec::from_iter(peers.iter().map(|peer| self.members_at(at, peer)));
        peers.iter().zip(&answers).try_for_each(|(peer, answer)| judge(local, peer, answer, foreign).map(drop))?;
        // A member that joins has no guard.
        let is_unknown = answers.iter().any(|answer| guard::vouches(local.member_id, answer));
        if is_unknown && matches!(foreign, ForeignCluster::Refuse) && self.was_wiped(at) {
            self.tell(at, Fact::WipedIsUnknown);
        }
        Ok(())
    }

    /// Opens log and store. Returns whether the member joins, and the events of its boot.
    fn open(&mut self, at: u64, seat: Option<&Seat>, forces: bool) -> Result<(bool, Vec<Event>), boot::Error> {
        let (files, unix_s, now) = (self.files_of(at), self.renew_identity(at), self.clock_of(at));
        let audit_seed = self.knobs.audit_seed;
        let machine = self.machine(at);
        machine.member.set_clock(now);
        for (path, offset, mask) in machine.harmless.drain(..) {
            machine.member.disk().repair_bits(&path, offset, mask);
        }
        if audit_seed > 0 {
            machine.member.disk().sample_syncs(audit_seed << 8 | at);
        }
        let mut config = boot::Config {
            cluster_id: 0,
            initial_members: Vec::new(),
            joins: false,
            force_new_cluster: forces,
            wal_dir: files.wal_dir,
            ..machine.member.setup().boot_config(0)
        };
        if let Some(seat) = seat {
            config = seat.configure(config);
        }
        if let Some(amount) = machine.flags.order.filter(|amount| *amount > 0)
            && let Ok(booted) = boot::boot(files.disk, files.wal_disk, &config)
        {
            bump::raise_revision(booted, amount).expect("its disk works");
        }
        Ok((config.joins, machine.member.boot_with(&config, unix_s)?))
    }

    /// The disk may be a copy of that of a member which runs elsewhere.
    fn ask_original(&self, at: u64, start: &mut Start) -> Option<()> {
        let (id, membership) = (self.id_at(at), self.machines[&at].member.membership()?);
        let original = start.original(id, membership)?;
        let history = self.files_of(at).history().unwrap_or(membership.history());
        let peer = self.reach(at, self.process_at(&original.peer_urls[0])?)?;
        let is_same = peer.local.member_id == id && !peer.claim(0).history.differs(history);
        let known = Vec::from_iter(peer.membership().members().cloned());
        is_same.then(|| start.hear_original(original, &known, membership))
    }

    fn meet_peers(&mut self, at: u64, joins: bool) {
        let (machine, mut border) = (&self.machines[&at], Border::new(self.files_of(at)));
        let (member, status) = (&machine.member, machine.member.status().expect("it has booted"));
        let (log, membership) = member.log_reader().zip(member.membership()).expect("it has booted");
        if self.has_guards {
            border = border.with_log(&log, status.applied, membership);
        }
        let local = Local { member_id: member.id(), cluster_id: member.cluster_id };
        let peering = Peering {
            local,
            joins,
            has_force_flag: machine.flags.forces,
            guard: Guard::new(local, &status, joins || !self.has_guards),
            answers: Default::default(),
            border,
            is_published: false,
            serves: false,
            streams: Default::default(),
            history: None,
            is_left_out: false,
        };
        self.machine(at).is_guarded = !peering.guard.is_open();
        self.naming.note_home(local.member_id, at);
        self.peerings.insert(at, peering);
    }
}
