//! The table of states, with each combination of evidence, and the markers from which that evidence comes.

use std::collections::BTreeSet;
use std::sync::Arc;

use lockstep_core::member::boot::WAL_DIR;
use lockstep_core::member::life_cycle::callers::Caller;
use lockstep_core::member::life_cycle::evidence::{Boot, Cloned, Cluster, Entry, Evidence, Force, Log, Marker};
use lockstep_core::member::life_cycle::force::{Bid, Runner, Sighting};
use lockstep_core::member::life_cycle::table::{Advice, ROWS, Reason, State, decide};
use lockstep_core::member::life_cycle::{LogEnd, Reply, Start, Step, record_stop};
use lockstep_core::member::membership::Member;
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::repair::boot_repair::Setup;
use lockstep_core::member::repair::files::{Damage, Files, Peers};
use lockstep_core::member::repair::rejoin::Applicant;
use lockstep_core::member::repair::{Cause, Flags, Part};
use lockstep_core::ports::disk::Disk;
use lockstep_core::wal::{self, Wal};
use lockstep_sim::disk::MemDisk;

const HISTORY: History = History { origin: 1, seal: 123_456_789, recovery: 0 };
const EMPTY: Evidence = Evidence {
    flags: Flags { auto_repair: false, auto_rejoin: false },
    force: Force::Off,
    is_replica: false,
    is_wanted_back: false,
    log: Log::Absent,
    has_store: false,
    has_unused_log: false,
    marker: Marker::None,
    has_helpers: false,
    cluster: Cluster::Lost,
    entry: Entry::Kept,
    boot: Boot::Untried,
};

fn each_evidence(mut check: impl FnMut(Evidence)) {
    let parts = [Part::Store, Part::Log];
    let markers = [Marker::None, Marker::OldCopy, Marker::LeftOut, Marker::Diverged, Marker::PuttingAside];
    let markers = [&markers[..], &parts.map(Marker::Damaged)].concat();
    let clones = [Cloned::OverMember, Cloned::FromSingle, Cloned::Elsewhere].map(Boot::Cloned);
    let boots = [Boot::Untried, Boot::Blank, Boot::Removed, Boot::Failed, Boot::Sound];
    let boots = [&boots[..], &parts.map(Boot::Damaged), &clones].concat();
    let refusals = [Cluster::Majority, Cluster::Ahead, Cluster::Rival, Cluster::SpentElsewhere];
    let clusters = [Cluster::Unasked, Cluster::Unsettled, Cluster::Lost, Cluster::OfCopy, Cluster::Spent];
    let clusters = [&refusals[..], &clusters].concat();
    for number in 0.. {
        let mut rest: usize = number;
        let mut digit = |values: usize| {
            let digit = rest % values;
            rest /= values;
            digit
        };
        let evidence = Evidence {
            flags: Flags { auto_repair: digit(2) == 1, auto_rejoin: digit(2) == 1 },
            force: [Force::Off, Force::Flag, Force::Ordered][digit(3)],
            is_replica: digit(2) == 1,
            is_wanted_back: digit(2) == 1,
            log: [Log::Present, Log::Absent, Log::Lost][digit(3)],
            has_store: digit(2) == 1,
            has_unused_log: digit(2) == 1,
            marker: markers[digit(markers.len())],
            has_helpers: digit(2) == 1,
            cluster: clusters[digit(clusters.len())],
            entry: [Entry::Unasked, Entry::Kept, Entry::Unknown, Entry::Gone][digit(4)],
            boot: boots[digit(boots.len())],
        };
        if rest > 0 {
            return;
        }
        check(evidence);
    }
}

/// What a step or an operator's advice leaves, if the peers are sound and nothing else goes wrong.
fn after(it: Evidence, state: State, reason: Reason) -> Evidence {
    let emptied = Evidence { flags: it.flags, is_replica: it.is_replica, ..EMPTY };
    match state {
        State::Tidying => Evidence { marker: Marker::None, ..it },
        State::Asking if reason == Reason::Force => Evidence { cluster: Cluster::Majority, ..it },
        State::Asking | State::Waiting => Evidence { entry: Entry::Kept, ..it },
        State::Joining | State::Booting => Evidence { log: Log::Present, has_store: true, boot: Boot::Sound, ..it },
        State::Repairing => emptied,
        State::Running => it,
        State::Refused(advice) | State::Excluded(advice) => match advice {
            Advice::RemoveForce => Evidence { force: Force::Off, cluster: Cluster::Lost, ..it },
            Advice::Replace => emptied,
            Advice::FindLog => Evidence { log: Log::Present, has_unused_log: false, boot: Boot::Untried, ..it },
            Advice::FollowError => Evidence { boot: Boot::Untried, ..it },
        },
    }
}

#[test]
fn each_combination_of_evidence_keeps_the_promises() {
    let mut used = BTreeSet::new();
    each_evidence(|it| {
        let row = decide(&it);
        used.insert(row.when);
        let starts = matches!(row.state, State::Joining | State::Booting | State::Running);
        let keeps_last_copy = matches!(it.marker, Marker::Diverged | Marker::LeftOut);
        let is_old_copy = it.marker == Marker::OldCopy && it.log == Log::Present;

        // No vote after a lost log.
        assert!(!(starts && is_old_copy) || it.forces(), "{it:?}");
        assert!(!(row.state == State::Tidying && is_old_copy) || it.entry == Entry::Gone, "{it:?}");
        assert!(!(starts && it.log == Log::Lost && it.flags.auto_rejoin), "{it:?}");
        assert!(row.state != State::Running || matches!(it.boot, Boot::Sound | Boot::Cloned(Cloned::FromSingle)));

        // No last copy is destroyed.
        let changes_files = matches!(row.state, State::Tidying | State::Repairing);
        assert!(!(keeps_last_copy && (changes_files || starts && !it.forces())), "{it:?}");
        let may_repair = it.has_helpers && !it.forces() && (it.flags.auto_repair || it.flags.auto_rejoin);
        assert!(row.state != State::Repairing || may_repair, "{it:?}");
        assert!(it.marker != Marker::PuttingAside || row.state == State::Tidying, "{it:?}");

        // No bootstrap beside data. The component `rejoin` judges the data of peers.
        let has_files = it.has_store || it.log == Log::Present;
        assert!(row.state != State::Joining || !has_files || it.boot == Boot::Blank, "{it:?}");

        // No force overrules a cluster, and no rival starts.
        let may_force = matches!(it.cluster, Cluster::Lost | Cluster::OfCopy);
        assert!(!(starts && it.force == Force::Flag && it.forces()) || may_force, "{it:?}");
        assert!(!(starts && matches!(it.cluster, Cluster::Rival | Cluster::Unsettled)), "{it:?}");

        // Each advice leads to a running member.
        let end = (0..8).fold(it, |it, _| {
            let row = decide(&it);
            after(it, row.state, row.reason)
        });
        assert_eq!(decide(&end).state, State::Running, "{it:?}");
    });
    assert_eq!(used.len(), ROWS.len(), "each row decides something");
}

/// A member with a log, its history and two peers.
fn member() -> (MemDisk, Files) {
    let disk = MemDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let metadata = wal::Metadata { member_id: 1, cluster_id: 7 };
    let options = lockstep_sim::member::Setup::default().boot_config(1).wal;
    drop(Wal::create(shared.clone(), WAL_DIR, metadata, options).expect("a log"));
    let files = Files { disk: shared.clone(), wal_disk: shared, wal_dir: WAL_DIR.to_owned() };
    files.set_history(HISTORY).and_then(|()| files.set_peers(&peers(None))).expect("the markers");
    (disk, files)
}

fn peers(has_force_flag: Option<bool>) -> Peers {
    let peer_urls = vec!["2".into(), "3".into()];
    let advertised = Vec::from_iter(has_force_flag.map(|_| "a name of 1".into()));
    Peers { member_id: 1, cluster_id: 7, peer_urls, has_force_flag, advertised, ..Peers::default() }
}

fn examine(files: &Files, force: Force, url: &str) -> Start {
    let applicant = Applicant { peer_urls: vec![url.to_owned()], ..Applicant::default() };
    Start::examine(Setup { flags: Flags::default(), files: files.clone(), applicant, others: Vec::new() }, force)
}

#[test]
fn no_flipped_bit_changes_what_a_marker_says() {
    let (disk, files) = member();
    record_stop(Flags::default(), &files, Cause::OldCopy(Some((3, 9))), "a reason").expect("a marker");
    let each_flip = |path: &str, check: &dyn Fn()| {
        let sound = disk.contents(path).expect("the marker");
        assert!(serde_json::from_slice::<serde_json::Value>(&sound).is_ok(), "release 0.5.0 reads {path}");
        for bit in 0..8 * sound.len() {
            let mut damaged = sound.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            disk.plant(path, &damaged).expect("a file");
            check();
        }
        disk.plant(path, &sound).expect("a file");
    };
    each_flip("member/wal/history.json", &|| assert_eq!(files.history(), Some(HISTORY)));
    each_flip("member/peers.json", &|| assert!(files.peers().is_none_or(|read| read == peers(None))));
    let is_kept = |it: Damage| it.forbids_boot() && it.lacks.is_none_or(|lacks| lacks == (3, 9));
    each_flip("member/damage.json", &|| assert!(files.damage().is_some_and(is_kept)));
    files.set_divergence("a reason").expect("a marker");
    each_flip("member/diverged.json", &|| assert!(files.divergence().is_some()));
}

#[test]
fn markers_without_a_checksum_are_obeyed() {
    for (path, text, reason) in [
        ("member/damage.json", r#"{"part":"log","reason":"x","is_old_copy":true}"#, Reason::OldCopy),
        ("member/damage.json", "{\"part\":\"store\",\"reason\":\"x\"}\r\n", Reason::DamageMarker),
        ("member/diverged.json", r#""x""#, Reason::Diverged),
        ("member/left-out", "", Reason::LeftOut),
    ] {
        let (disk, files) = member();
        disk.plant(path, text.as_bytes()).expect("a file");
        assert_eq!(examine(&files, Force::Off, "1").row().reason, reason, "{text}");
    }
}

#[test]
fn an_old_copy_starts_only_if_no_peer_can_have_its_entry() {
    let end = |term, index| LogEnd { history: HISTORY, term, index };
    let at = |term, index| Reply::End(end(term, index));
    let stranger = Reply::End(LogEnd { history: History::default(), ..end(1, 3) });
    for (own, replies, expected) in [
        (end(2, 5), [at(2, 5), at(2, 8)], State::Tidying),
        (end(3, 7), [at(3, 8), at(4, 8)], State::Tidying),
        (end(2, 5), [at(2, 5), Reply::Silent], State::Waiting),
        (end(2, 5), [at(2, 9), Reply::Silent], State::Refused(Advice::Replace)),
        (end(2, 5), [at(2, 5), at(3, 6)], State::Refused(Advice::Replace)),
        (end(2, 5), [at(2, 5), Reply::CannotTell], State::Refused(Advice::Replace)),
        (end(2, 5), [at(2, 5), stranger], State::Refused(Advice::Replace)),
    ] {
        let (_disk, files) = member();
        record_stop(Flags::default(), &files, Cause::OldCopy(Some((3, 9))), "a reason").expect("a marker");
        let mut start = examine(&files, Force::Off, "1");
        assert_eq!(start.step(), Step::Compare { urls: peers(None).peer_urls, wait: None });
        start.hear_ends(Some(own), &replies);
        assert_eq!(start.row().state, expected, "{own:?} {replies:?}");
    }
}

/// A started voter, whose URL is its ID.
fn voter(id: u64) -> Member {
    Member { id, peer_urls: vec![id.to_string()], client_urls: vec!["c".into()], ..Member::default() }
}

fn runner(id: u64, members: &[u64]) -> Runner {
    let members = members.iter().copied().map(voter).collect();
    Runner { member_id: Some(id), cluster_id: 7, members, history: HISTORY, ..Runner::default() }
}

/// What member 1 does at this URL, if it always finds the same: it `forces`, `boots`, `asks` on, or the refusal.
fn survey(files: &Files, force: Force, url: &str, found: &[(&str, Sighting)]) -> String {
    let mut start = examine(files, force, url);
    start.note_flags();
    for _ in 0..100 {
        let urls = match start.step() {
            Step::Survey { urls, .. } => urls,
            Step::Boot { forces } => {
                start.booted().expect("the markers");
                return if forces { "forces" } else { "boots" }.to_owned();
            }
            _ => return format!("{:?}", start.row().reason),
        };
        let sight = |url: &String| found.iter().find(|it| it.0 == url).map_or(Sighting::Nobody, |it| it.1.clone());
        start.hear_cluster(&Vec::from_iter(urls.iter().map(sight)));
    }
    "asks".to_owned()
}

#[test]
fn a_force_takes_effect_only_if_nothing_speaks_against_it() {
    use Sighting::{Bids, Runs};
    const HERE: &str = "a name of 1";
    let (three, five) = (runner(2, &[1, 2, 3]), runner(2, &[1, 2, 3, 4, 5]));
    let at_2 = |runner: Runner| vec![("2", Runs(runner))];
    let ends_at = |index| Runner { log_end: Some(LogEnd { history: HISTORY, term: 1, index }), ..five.clone() };
    let unstarted = Vec::from_iter((1..=3).map(|id| Member { client_urls: Vec::new(), ..voter(id) }));
    let empty = Runner { members: unstarted, history: History::default(), ..three.clone() };
    let replica = Runner { members: vec![voter(1), Member { is_learner: true, ..voter(2) }], ..three.clone() };
    let forced = Runner { history: History { recovery: 1 << 32, ..HISTORY }, ..runner(2, &[2]) };
    let bid = Bid { nonce: 5, member_id: 2, cluster_id: 7, history: HISTORY, last: (1, 9), is_spent: false };
    let with_original = vec![("2", Runs(three.clone())), (HERE, Runs(runner(1, &[1, 2, 3])))];
    for (is_spent, url, found, expected) in [
        (false, HERE, vec![], "forces"),
        (true, HERE, vec![], "boots"),
        (true, HERE, at_2(three.clone()), "boots"),
        // The cluster is sound.
        (false, HERE, at_2(three.clone()), "ForceBesideMajority"),
        (false, HERE, at_2(Runner { history: History::default(), ..three.clone() }), "ForceBesideMajority"),
        (false, HERE, at_2(Runner { has_leader: true, ..five.clone() }), "ForceBesideMajority"),
        (false, HERE, at_2(ends_at(9)), "ForceBehindPeer"),
        // It is not.
        (false, HERE, at_2(ends_at(0)), "forces"),
        (false, HERE, at_2(empty), "forces"),
        (false, HERE, at_2(Runner { has_leader: true, ..replica }), "forces"),
        (false, HERE, at_2(Runner { cluster_id: 8, ..three.clone() }), "forces"),
        (false, HERE, at_2(Runner { history: History { seal: 5, ..HISTORY }, ..three.clone() }), "forces"),
        // Rivals.
        (false, HERE, at_2(forced.clone()), "Rival"),
        (false, HERE, vec![("2", Bids(bid))], "Rival"),
        (false, HERE, vec![("2", Bids(Bid { member_id: 0, last: (0, 0), ..bid }))], "asks"),
        (false, HERE, vec![("2", Bids(Bid { is_spent: true, ..bid }))], "forces"),
        // Copies, unless the cluster calls their URL.
        (false, "elsewhere", at_2(three.clone()), "forces"),
        (false, "elsewhere", at_2(forced), "forces"),
        (true, "elsewhere", vec![], "forces"),
        (true, "elsewhere", with_original.clone(), "forces"),
        (true, HERE, with_original.clone(), "forces"),
        (true, "elsewhere", at_2(three.clone()), "ForceElsewhere"),
        (false, "1", at_2(three.clone()), "ForceBesideMajority"),
        (false, "3", with_original, "ForceBesideMajority"),
    ] {
        let (_disk, files) = member();
        files.set_peers(&peers(Some(is_spent))).expect("the marker");
        assert_eq!(survey(&files, Force::Flag, url, &found), expected, "{is_spent} {url} {found:?}");
    }
}

#[test]
fn a_start_without_the_flag_allows_another_force_even_if_the_member_stays_out() {
    let (_disk, files) = member();
    files.set_peers(&peers(Some(true))).and_then(|()| files.set_left_out()).expect("the markers");
    let starts = [Force::Flag, Force::Off, Force::Flag].map(|force| survey(&files, force, "a name of 1", &[]));
    assert_eq!(starts, ["LeftOut", "LeftOut", "forces"]);
}

#[test]
fn a_forced_member_does_not_restart_beside_its_rival_unless_it_is_a_copy() {
    let history = History { recovery: 1 << 32, ..HISTORY };
    let rival = [("2", Sighting::Runs(Runner { history, ..runner(2, &[2]) }))];
    for (url, expected) in [("a name of 1", "Rival"), ("elsewhere", "boots")] {
        let (_disk, files) = member();
        files.set_peers(&peers(Some(false))).expect("the marker");
        assert_eq!(survey(&files, Force::Flag, url, &[]), "forces");
        files.set_peers(&Peers { peer_urls: Vec::new(), ..peers(Some(false)) }).expect("the marker");
        assert_eq!(survey(&files, Force::Off, url, &[]), "boots");
        assert_eq!(survey(&files, Force::Off, url, &rival), expected);
    }
}

#[test]
fn an_empty_member_bootstraps_only_beside_callers_that_its_flags_explain() {
    // The flags yield the cluster 7.
    for (named, cluster_id, url, knows_start, is_admitted) in [
        (1, 7, "4", false, false),
        (1, 8, "4", false, false),
        (3, 7, "4", true, false),
        (3, 7, "2", true, false),
        (3, 8, "4", true, true),
        (3, 7, "2", false, true),
        (3, 7, "4", false, true),
        (3, 8, "2", true, true),
    ] {
        let caller = Caller { cluster_id, peer_urls: vec![url.to_owned()], knows_start };
        let verdict = caller.admits(Local { member_id: 1, cluster_id: 7 }, &Vec::from_iter((1..=named).map(voter)));
        assert_eq!(verdict.is_ok(), is_admitted, "{named} {caller:?}");
    }
}
