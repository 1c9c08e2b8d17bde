//! A replica never harms the voters: the rows of the table in `src/core/member/membership/replica.rs`. Its reads and
//! the leader's log are in `scripts/replica*.txt`.

use lockstep_core::member::apply::{Effect, Input};
use lockstep_core::member::jobs::corruption::Hashed;
use lockstep_core::member::jobs::hashes::CompactionHashes;
use lockstep_core::member::jobs::quota::Usage;
use lockstep_core::member::jobs::routine::{
    Action, CompactionCheckJob, Facts, Note, Outcome, PeriodicCheckJob, Routine,
};
use lockstep_core::member::membership::generation::publication;
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::membership::{Member, replica};
use lockstep_core::member::ready::Awaited;
use lockstep_core::member::relay::{self, Content, Envelope, Relay};
use lockstep_core::member::repair::files::Peers;
use lockstep_core::member::repair::rejoin::{self, Applicant, Decision, Heard, Search, Sponsor};
use lockstep_core::mvcc::HashKv;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::Attributes;
use lockstep_proto::raftpb::{Entry, EntryType};
use lockstep_sim::requests::put;
use prost::Message;

use crate::entries::{Machine, with_id};
use crate::membership::{checks, member};
use crate::simulation::played;

const LOCAL: Local = Local { member_id: 1, cluster_id: 0xc1 };

/// Members with the IDs from 1 on. `V` is a voter, `P` one with the flag, and `E` an etcd. `R` is a replica, `L`
/// another learner, and `O` a learner of an earlier release.
fn cluster(letters: &str) -> Machine {
    let mut machine = Machine::new();
    for (id, letter) in (1..).zip(letters.chars()) {
        let member = Member { is_learner: "RLO".contains(letter), ..member(id) };
        change(&mut machine, &Change::Add { member, max_learners: Some(9) });
        publish(&mut machine, id, letter);
    }
    machine
}

fn change(machine: &mut Machine, change: &Change) {
    assert_eq!(machine.apply(EntryType::EntryConfChange, &[change.to_conf_change().encode_to_vec()]), None);
}

fn publish(machine: &mut Machine, id: u64, letter: char) {
    let attributes = Attributes { name: format!("m{id}"), client_urls: vec![format!("http://m{id}:2379")] };
    let mut request = publication(id, attributes, false);
    request.header.get_or_insert_default().id = 7;
    match letter {
        'E' => request.announcement = None,
        'O' => {}
        _ => replica::declare(&mut request, "RP".contains(letter)),
    }
    assert_eq!(machine.apply(EntryType::EntryNormal, &[request.encode_to_vec()]), None);
}

fn facts() -> Facts {
    let usage = Usage { size_bytes: 0, revision: 9, compact_revision: 0 };
    let (alarms, tenants, membership, lags, is_disk_full, turn_ttl_s) = Default::default();
    Facts { now: Instant(0), leads: true, usage, alarms, tenants, membership, lags, is_disk_full, turn_ttl_s }
}

fn hashed(hash: u32, compact_revision: i64, revision: i64) -> Hashed {
    Hashed { kv: HashKv { hash, compact_revision, hash_revision: 9 }, revision }
}

#[test]
fn the_last_publication_decides_the_role_and_the_promotion() {
    // The publications of learner 2, whether it is then a replica, and whether it is unaware of replicas.
    for (starts, is_replica, is_unaware) in
        [("R", true, false), ("RL", false, false), ("RO", false, true), ("RE", false, true), ("OR", true, false)]
    {
        let mut machine = cluster("VL");
        starts.chars().for_each(|letter| publish(&mut machine, 2, letter));
        change(&mut machine, &Change::Update { id: 2, peer_urls: member(9).peer_urls });
        for members in [machine.members(), machine.restart().members()] {
            assert_eq!(replica::is_replica(&members, 2), is_replica, "{starts}");
            assert_eq!(replica::unaware(&members).count(), usize::from(is_unaware), "{starts}");
            assert_eq!(checks(&members, "+").learners_to_promote().is_empty(), is_replica, "{starts}");
        }
    }
}

#[test]
fn replicas_take_no_place_of_a_learner_unless_an_etcd_counts_them() {
    // The members, `--max-learners`, whether another learner is added, and whether later members must not get that
    // entry.
    for (letters, most, is_added, is_fenced) in [
        ("V", 1, true, false),
        ("VL", 1, false, false),
        ("VRR", 1, true, true),
        ("VRL", 1, false, false),
        ("VPL", 1, false, false),
        ("VR", 2, true, true),
        ("VER", 1, false, false),
        ("VER", 2, true, false),
    ] {
        let mut machine = cluster(letters);
        machine.applier.set_max_learners(Some(most));
        let max_learners = Some(replica::learner_limit(&machine.members(), most));
        change(&mut machine, &Change::Add { member: Member { is_learner: true, ..member(9) }, max_learners });
        let has_fence = machine.applier.start().iter().any(|effect| matches!(effect, Effect::ObsoleteLog(_)));
        assert_eq!((machine.members().member(9).is_some(), has_fence), (is_added, is_fenced), "{letters} {most}");
    }
}

#[test]
fn a_member_with_the_flag_rejoins_as_a_replica_and_blocks_nobody() {
    // The members, the one that starts empty, its flag, and whether it is to get a vote. `None`: it has to wait.
    for (letters, id, is_replica, expected) in [
        ("VVV", 4, false, Some(true)),
        ("VVV", 4, true, Some(false)),
        ("VVVR", 4, true, Some(false)),
        ("VVVP", 4, true, Some(false)),
        ("VVVRR", 3, false, Some(true)),
        ("VVVRL", 6, true, Some(false)),
        ("VVVRL", 3, false, None),
        ("VVVRL", 4, false, None),
        ("VEVR", 3, false, None),
    ] {
        let (mut machine, Local { cluster_id, .. }) = (cluster(letters), LOCAL);
        let (name, peer_urls) = (format!("m{id}"), member(id).peer_urls);
        let mut search = Search::new(Applicant { name, peer_urls, is_replica, ..Default::default() }, None, None, None);
        let members = Vec::from_iter(machine.members().members().cloned());
        let connected = &Vec::from_iter(members.iter().map(|it| it.id).filter(|other| *other != id));
        search.hear(&[("m1".to_owned(), Heard::Cluster { cluster_id, members, history: Default::default() })]);
        for _ in 0..2 {
            let membership = &machine.members();
            let sponsor = Sponsor {
                local: LOCAL,
                has_quorum: true,
                token: "",
                membership,
                connected,
                max_learners: 1,
                unsound: &[],
                store_bytes: 0,
            };
            if let Decision::Change(next) = sponsor.decide(&search.applicant) {
                change(&mut machine, &next);
            }
        }
        let members = machine.members();
        let own = search.applicant.among(members.members()).unwrap_or_else(|| panic!("{letters}: {id} is left out"));
        assert_eq!((own.id != id).then(|| rejoin::is_to_be_promoted(cluster_id, own)), expected, "{letters} {id}");
        assert!(connected.iter().all(|other| members.member(*other).is_some()), "{letters} {id}");

        // With the flag, its start waits for no vote, whatever its ID says.
        publish(&mut machine, own.id, 'R');
        let awaited = Awaited::of(Local { member_id: own.id, cluster_id }, &own.peer_urls, true, &machine.members());
        assert_eq!(awaited, Awaited::Service, "{letters} {id}");
    }
}

#[test]
fn a_replica_has_no_quota_until_it_votes() {
    // Member 2 has the flag. In the last case it has not applied its own addition yet.
    for (letters, raises_alarm) in [("VR", false), ("VP", true), ("V", false)] {
        let Machine { applier, index, .. } = &mut cluster(letters);
        applier.set_quota(Some(1));
        applier.set_replica(2);
        let data = Some(with_id(put("k", "v")).into());
        let entry = Entry { r#type: Some(0), term: Some(1), index: Some(*index + 1), data };
        let effects = applier.step([Input::Entries(vec![entry])]);
        assert_eq!(effects.iter().any(|effect| matches!(effect, Effect::NoSpace)), raises_alarm, "{letters}");
    }
}

#[test]
fn a_replica_checks_its_own_hashes_and_raises_no_alarm() {
    // The members, their hashes (`-`: no answer), the one that checks, and what follows. Member 1 leads.
    for (letters, hashes, own, expected) in [
        ("VVVL", "aaab", 1, "alarm"),
        ("VVVR", "aaab", 1, ""),
        ("VRR", "abb", 1, ""),
        ("VVVL", "aaab", 4, ""),
        ("VVVR", "aaaa", 4, ""),
        ("VVVR", "aaab", 4, "stop"),
        ("VVVR", "abaa", 4, ""),
        ("VVVR", "-b-a", 4, ""),
        ("VRRR", "abbb", 4, "stop"),
    ] {
        let facts = Facts { leads: own == 1, membership: cluster(letters).members(), ..facts() };
        let hash = |id: u64| {
            Some(hashes.as_bytes()[id as usize - 1]).filter(|it| *it != b'-').map(|it| hashed(it.into(), 0, 9))
        };
        let answers = Vec::from_iter(replica::witnesses(&facts.membership, own).map(|it| (it.id, hash(it.id))));
        let kept = CompactionHashes::default();
        kept.keep(hash(own).expect("its own hash").kv, true);
        let jobs: [&mut dyn Routine; 2] =
            [&mut PeriodicCheckJob::new(own, 1_000), &mut CompactionCheckJob::new(own, 1_000, kept)];
        for (nth, job) in jobs.into_iter().enumerate() {
            let (mut outcome, mut notes) = (Outcome::Due, Vec::new());
            let found = loop {
                outcome = match job.step(&facts, outcome, &mut notes) {
                    Action::Hash => Outcome::Hashed(hash(own)),
                    Action::AskPeers { .. } => Outcome::Peers(answers.clone()),
                    Action::CatchUp => Outcome::Answered(Ok(())),
                    Action::Propose(_) => break "alarm",
                    _ if notes.iter().any(|note| matches!(note, Note::ReplicaDiffers)) => break "stop",
                    _ => break "",
                };
            };
            assert_eq!(found, expected, "job {nth} of member {own} of {letters} with {hashes}");
        }
    }
}

#[test]
fn a_damaged_member_asks_replicas_last() {
    assert_eq!(
        Peers::of(1, 0, &cluster("VRLV").members()).peer_urls,
        [3, 4, 2].map(|id| member(id).peer_urls).concat()
    );
}

#[test]
fn a_replica_is_neither_end_nor_hop_of_a_detour() {
    // The replicas, to whom member 2 sends probes for its silent leader 1, and whether it carries one from 1 to 3.
    for (replicas, probed, carries) in [(vec![], vec![1, 3], true), (vec![3], vec![1], false), (vec![2], vec![], false)]
    {
        let mut relay = Relay::new(2, 10);
        relay.set_replicas(replicas.clone());
        let ticks = Vec::from_iter((0..6).map(|_| relay.tick(Instant(0), &[1, 2, 3], 1)));
        let hops =
            ticks[5].iter().filter_map(|it| if let relay::Effect::Send(hop) = it { Some(hop.to()) } else { None });
        let probe = Envelope { origin: 1, destination: 3, content: Content::Probe { tick: 0 } };
        let has_carried = relay.receive(Instant(0), 1, probe).is_some();
        assert_eq!((Vec::from_iter(hops), has_carried), (probed, carries), "{replicas:?}");
    }
}

/// Member 4 is a replica. Each case has lines of a scenario, and a part of its trace.
#[rustfmt::skip]
const SCENARIOS: &[(&str, &str)] = &[
    // Its troubles cause no election, and delay none.
    ("load put every 50ms; 2s disconnect 1->4 for 50ms; 3s one-way 1->4 for 6s; expect elections below 1", ""),
    ("load put every 5ms at 2,3 for 3s; 1990ms kill 4 for 5s; 2s kill 1 for 5s; expect gap below 20ms", ""),
    ("2s load put every 50ms at 4; load put every 1s at 2; 3s kill 1 for 5s; expect answered above 99.9%", ""),
    // It bridges no link between voters.
    ("load put every 50ms; 2s split 1,3|2 for 6s; expect gap above 5s at 2", ""),
    // The voters' quota holds for its clients.
    ("knob quota_bytes 60000; load get every 1s; 2s load put every 50ms at 4 bytes 4000 for 2s", "space exceeded"),
    // It leaves the only place of a learner free.
    ("load put every 200ms; 2s learner 5 by 1", "5 has published"),
    // It keeps its role. With this knob the cluster starts too late for the first request.
    ("knob auto_rejoin 1; load put every 200ms; 2s replica 4 by 1; 4s wipe 4 for 100ms", "4 rejoins as 5"),
];

#[test]
fn voters_and_clients_work_beside_a_replica() {
    for (lines, part) in SCENARIOS {
        let head = "members 3; until 10s; defaults server; knob strict_reconfig 0; knob spares 2";
        let trace = played(&format!("{head}; {lines}; 500ms replica 4 by 1").replace(';', "\n"));
        assert!(trace.contains("4 has published") && trace.contains(part), "{lines}");
    }
}
