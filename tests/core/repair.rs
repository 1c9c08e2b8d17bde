//! A member repairs itself: rows from a twin for each damaged block, a store with a power cut at each step, and the
//! decisions about a new ID.

use std::sync::Arc;

use lockstep_core::member::boot::{self, STORE_PATH};
use lockstep_core::member::membership::guard::Local;
use lockstep_core::member::membership::history::History;
use lockstep_core::member::membership::reconfigure::Change;
use lockstep_core::member::membership::{Member, Membership};
use lockstep_core::member::repair::boot_repair::{self, Action, BootRepair, Input, Symptom};
use lockstep_core::member::repair::files::{Files, Peers};
use lockstep_core::member::repair::helper::{later, never};
use lockstep_core::member::repair::rejoin::{
    self, Applicant, Decision, Heard, Plan, Presence, Sponsor, Verdict, is_to_be_promoted,
};
use lockstep_core::member::repair::rounds::{self, Outcome, Rounds};
use lockstep_core::member::repair::rows::{self, Mender, Step};
use lockstep_core::member::repair::store::Fetcher;
use lockstep_core::member::repair::{Allowance, Flags, Part};
use lockstep_core::mvcc::read::{Read, Revision, Write};
use lockstep_core::mvcc::{Backend, CompactProgress, Options, Row, Store, Unmendable};
use lockstep_core::ports::clock::Instant;
use lockstep_core::ports::disk::Disk;
use lockstep_sim::disk::{Loss, MemDisk};
use lockstep_sim::member::Setup;
use lockstep_sim::quiet_cluster::QuietCluster;
use lockstep_sim::requests::put;
use lockstep_testing::soak;
use proptest::prelude::*;
use prost::Message;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

struct Open {
    disk: MemDisk,
    store: Store,
    backend: Backend,
}

impl Open {
    fn on(disk: MemDisk) -> Open {
        let options = Options { cache_bytes: 0, copy_step_bytes: 4 << 10, ..Options::default() };
        let (mut store, backend) = Store::open_lazily(Arc::new(disk.clone()), "db", options).expect("a store");
        store.set_packing(true);
        Open { disk, store, backend }
    }

    /// Small and large values, and deletions, of 200 keys.
    fn write(&mut self, seed: u64, count: usize) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        for _ in 0..count {
            let mut write = self.store.write();
            for key in [random.next_u32() % 100, 100 + random.next_u32() % 100].map(|key| format!("key{key:03}")) {
                let mut value = vec![0; [0, 30, 200, 200, 200, 600][random.next_u32() as usize % 6]];
                random.fill_bytes(&mut value);
                match value.is_empty() {
                    true => write.delete_range(key.as_bytes(), b""),
                    false => write.put(key.into(), value.into(), 0),
                };
            }
        }
        self.commit();
    }

    fn compact(&mut self, kept: i64) {
        self.store.compact(self.store.view().rev() - kept).expect("a compaction");
        while self.store.compact_step(100) != CompactProgress::Idle {}
        self.commit();
    }

    fn commit(&mut self) {
        self.store.set_consistent_index(self.store.consistent_index() + 1, 1);
        self.store.publish(0);
        let batch = self.store.seal().expect("the index has moved");
        self.store.committed(self.backend.commit(&batch).expect("a commit"));
        self.store.publish(0);
    }

    fn rows(&self) -> Vec<Row> {
        self.store.view().rows(Revision::default(), usize::MAX).expect("all rows")
    }

    /// Fetches rows until the next step is another one.
    fn mend(&mut self, mender: &mut Mender, peer: &Open) -> Step {
        for _ in 0..100 {
            match mender.next(Instant(0), &self.store.view()) {
                Step::Fetch(mut lost) => {
                    let answer = rows::Question::of(&lost).answer(&peer.store.view());
                    assert!(answer.mend(&mut lost) > 0, "a sound peer helps");
                }
                Step::Continue => {}
                step => return step,
            }
        }
        panic!("the mender does not come to an end");
    }
}

/// The compaction between the fetch and the rewrite meets the damaged page, and must leave nothing in the new file.
#[test]
fn a_mended_store_equals_its_twin_whichever_block_was_damaged() {
    let filled = || {
        let mut open = Open::on(MemDisk::new());
        open.write(1, 150);
        open.compact(100);
        open.write(2, 50);
        open
    };
    let (mut mended, mut replaced) = (0, 0);
    let file = filled().disk.contents("db").expect("the file");
    for (block, _) in file.chunks(4096).enumerate().skip(1).filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0)) {
        let (mut damaged, mut twin, mut mender) = (filled(), filled(), Mender::default());
        damaged.disk.flip_bit("db", block as u64 * 4096 + 100, 0).expect("the file");
        if damaged.store.view().verify(Revision::default(), usize::MAX).damaged == 0 {
            continue;
        }
        match damaged.mend(&mut mender, &twin) {
            Step::Rewrite => mended += 1,
            Step::Replace => {
                replaced += 1;
                continue;
            }
            step => panic!("block {block}: {step:?}"),
        }
        assert_eq!(damaged.rows(), twin.rows(), "block {block}");
        assert_eq!(damaged.store.view().known_damage(), 0, "block {block}");
        for open in [&mut damaged, &mut twin] {
            open.write(3, 60);
            open.compact(30);
            open.store.reopened(open.backend.defragment().expect("a rewrite"));
            open.write(4, 60);
            open.compact(0);
        }
        assert!(!damaged.store.view().is_mended());
        assert_eq!(damaged.store.view().size_in_use_bytes(), twin.store.view().size_in_use_bytes(), "block {block}");
        let reopened = Open::on(damaged.disk.fork());
        assert_eq!(reopened.rows(), twin.rows(), "block {block}");
        assert_eq!(reopened.store.view().size_in_use_bytes(), twin.store.view().size_in_use_bytes(), "block {block}");
    }
    assert!(mended >= 15 && (1..=3).contains(&replaced), "{mended} were mended, and {replaced} need a store");
}

/// The compaction leaves the rows around a damaged page. One of them has a damaged value, which the peer has deleted.
#[test]
fn a_row_that_a_compaction_has_left_is_not_waited_for() {
    let [mut open, mut twin] = [(); 2].map(|()| Open::on(MemDisk::new()));
    open.write(1, 300);
    twin.write(1, 300);
    let (file, rows) = (open.disk.contents("db").expect("the file"), open.rows());
    for (from, sizes) in [(200, 200..300), (200, 600..700), (230, 600..700), (170, 600..700)] {
        let row = rows[from..].iter().find(|row| sizes.contains(&row.value.len())).expect("such a row");
        let at = file.windows(32).position(|window| window == &row.value[100..132]).expect("it is in the file");
        open.disk.flip_bit("db", at as u64, 0).expect("the file");
    }
    open.compact(0);
    twin.compact(0);
    open.store.view().verify(Revision::default(), usize::MAX);
    assert!(matches!(open.mend(&mut Mender::default(), &twin), Step::Replace));
}

/// The index already lacks rows that the compaction has yet to delete.
#[test]
fn no_page_is_mended_during_a_compaction() {
    let mut open = Open::on(MemDisk::new());
    open.write(1, 300);
    let (file, rows) = (open.disk.contents("db").expect("the file"), open.rows());
    let row = rows[200..].iter().find(|row| (200..300).contains(&row.value.len())).expect("a row in a page");
    let at = file.windows(32).position(|window| window == &row.value[100..132]).expect("it is in the file");
    open.store.compact(250).expect("a compaction");
    open.store.compact_step(5);
    open.commit();
    open.disk.flip_bit("db", at as u64, 0).expect("the file");
    open.store.view().with_row(row.revision, |_| ()).expect_err("it is damaged");
    assert_eq!(open.store.view().lost_rows().err(), Some(Unmendable::NotYet));
    while open.store.compact_step(100) != CompactProgress::Idle {}
    open.commit();
    assert!(open.store.view().lost_rows().is_ok_and(|lost| lost.wanted().count() > 0));
}

#[test]
fn rows_of_another_history_are_refused() {
    let [mut damaged, other] = [1, 2].map(|seed| {
        let mut open = Open::on(MemDisk::new());
        open.write(seed, 100);
        open
    });
    let (file, rows) = (damaged.disk.contents("db").expect("the file"), damaged.rows());
    for bytes in [200, 600] {
        let value = rows.iter().map(|row| row.decode().expect("a row").value).find(|value| value.len() == bytes);
        let value = value.expect("a row of this size");
        let at = file.windows(32).position(|window| window == &value[100..132]).expect("it is in the file");
        damaged.disk.flip_bit("db", at as u64, 0).expect("the file");
    }
    damaged.commit();
    let view = damaged.store.view();
    rows.iter().for_each(|row| _ = view.with_row(row.revision, |_| ()));
    let mut lost = view.lost_rows().expect("rows can help");
    assert!(lost.wanted().count() > 2);
    assert_eq!(rows::Question::of(&lost).answer(&other.store.view()).mend(&mut lost), 0);
}

fn files(disk: &MemDisk) -> Files {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    Files { wal_disk: disk.clone(), disk, wal_dir: boot::WAL_DIR.to_owned() }
}

fn boot_of(disk: &MemDisk, setup: &Setup, id: u64) -> Result<boot::Booted, boot::Error> {
    boot::boot(files(disk).disk, files(disk).disk, &setup.boot_config(id))
}

/// A follower has crashed, and its store is damaged. The others have gone on for `later` writes, in a new term if there
/// are any.
fn with_damaged_follower(setup: &Setup, later: usize) -> (QuietCluster, u64, u64) {
    let mut cluster = QuietCluster::new(setup);
    cluster.ids().into_iter().for_each(|id| cluster.boot(id).expect("a boot"));
    let write = |cluster: &mut QuietCluster, count| {
        let leader = cluster.elect().expect("a leader");
        for n in 0..count {
            cluster.propose(leader, put(&format!("key{n}"), &"v".repeat(300)));
            cluster.settle();
            cluster.ids().into_iter().for_each(|id| cluster.commit_store(id));
        }
        leader
    };
    let leader = write(&mut cluster, 30);
    let follower = leader % 3 + 1;
    cluster.crash(follower, Loss::Everything, &mut |_| 0);
    if later > 0 {
        cluster.crash(leader, Loss::Everything, &mut |_| 0);
        cluster.boot(leader).expect("a boot");
        write(&mut cluster, later);
    }
    cluster.member(follower).disk().flip_bit(STORE_PATH, 2, 0).expect("the store");
    (cluster, follower, leader)
}

/// The process of a member with a damaged store, which has noted the peers `a` and `b`.
fn patient_on(disk: &MemDisk, id: u64, symptom: Symptom) -> BootRepair {
    let (files, flags) = (files(disk), Flags { auto_repair: true, auto_rejoin: true });
    let peers = Peers { member_id: id, peer_urls: vec!["a".into(), "b".into()], ..Peers::default() };
    files.set_peers(&peers).expect("a sound disk");
    let setup = boot_repair::Setup { flags, files, applicant: Applicant::default(), others: Vec::new() };
    setup.damaged(Part::Store, symptom, Setup::default().boot_config(id).wal).expect("a sound log")
}

#[test]
fn a_member_asks_each_peer_for_a_store_while_one_may_help() {
    let (cluster, id, _) = with_damaged_follower(&Setup { members: 3, ..Setup::default() }, 0);
    // An answer takes 10 s.
    for (symptom, answers, expected) in [
        (Symptom::BootFails, "never never", "a b end"),
        (Symptom::BootFails, "never later later never", "a b 250 listen a b 250 listen a"),
        (Symptom::Noted, "never later later never", "a b 250 listen a b end"),
        (Symptom::BootFails, "broken broken broken", "a 250 b 500 250 listen a 1000 b"),
    ] {
        let mut patient = patient_on(&cluster.member(id).disk().fork(), id, symptom);
        let (mut answers, mut now, mut done, mut next) = (answers.split(' '), Instant(0), Vec::new(), Some(Input::Due));
        while let Some(input) = next {
            let word;
            (word, next) = match patient.step(now, input) {
                Action::Pause { pause_ms, .. } => (pause_ms.to_string(), Some(Input::Due)),
                Action::Listen(_) => ("listen".to_owned(), Some(Input::Heard(vec![Heard::Silent]))),
                Action::End(Err(_)) => ("end".to_owned(), None),
                Action::Fetch { url, .. } => {
                    now.0 += 10_000;
                    let answer = answers.next().map(|answer| match answer {
                        "never" => Input::Declined(never("")),
                        "later" => Input::Declined(later("")),
                        _ => Input::Store(Box::new(std::io::empty())),
                    });
                    (url, answer)
                }
                other => panic!("{other:?}"),
            };
            done.push(word);
        }
        assert_eq!(done.join(" "), expected);
    }
}

/// Otherwise it would bootstrap a second cluster if the restored peer fell silent.
#[test]
fn an_empty_member_must_join_a_restored_peer_even_after_hearing_the_former_cluster() {
    let applicant = Applicant { peer_urls: vec!["own".into()], ..Applicant::default() };
    let (flags, others) = (Flags { auto_repair: true, auto_rejoin: true }, vec![("a".into(), vec!["a".into()])]);
    let setup = boot_repair::Setup { flags, files: files(&MemDisk::new()), applicant, others };
    let mut patient = setup.empty(Some(Local { member_id: 2, cluster_id: 7 }), None);
    let mut hear = |client_urls: Vec<String>, history| {
        let own = Member { id: 2, peer_urls: vec!["own".into()], client_urls, ..Member::default() };
        patient.step(Instant(0), Input::Heard(vec![Heard::Cluster { cluster_id: 7, members: vec![own], history }]))
    };
    hear(vec!["published".into()], History::INHERITED);
    let action = hear(Vec::new(), History { origin: 9, ..History::default() });
    assert!(matches!(action, Action::End(Ok(boot_repair::Outcome::Enter { is_initial: false, .. }))), "{action:?}");
}

/// A failed log refuses all writes, so the member used to fetch stores for ever.
#[test]
fn a_member_whose_log_fails_during_a_fetch_exits() {
    let (cluster, id, peer) = with_damaged_follower(&Setup { members: 3, ..Setup::default() }, 1);
    let (disk, peer, mut body) = (cluster.member(id).disk(), cluster.member(peer), Vec::new());
    let mut patient = patient_on(disk, id, Symptom::BootFails);
    let Action::Fetch { question, .. } = patient.step(Instant(0), Input::Due) else { panic!("the log is sound") };
    let gift = question.grant(peer.view().expect("it runs"), &peer.status().expect("it runs"));
    gift.expect("it is ahead").write(&mut body).expect("a sound store");
    disk.fail_sync(boot::WAL_DIR, 1);
    let action = patient.step(Instant(0), Input::Store(Box::new(std::io::Cursor::new(body))));
    assert!(matches!(action, Action::End(Err(_))), "{action:?}");
}

#[test]
fn the_pause_between_requests_for_rows_grows_until_a_peer_connects() {
    let mut damaged = Open::on(MemDisk::new());
    damaged.write(1, 40);
    let (file, rows) = (damaged.disk.contents("db").expect("the file"), damaged.rows());
    let row = rows.iter().find(|row| row.value.len() > 600).expect("a packed row");
    let at = file.windows(32).position(|window| window == &row.value[100..132]).expect("it is in the file");
    damaged.disk.flip_bit("db", at as u64, 0).expect("the file");
    let view = damaged.store.view();
    view.verify(Revision::default(), usize::MAX);
    let (others, _, leader) = with_damaged_follower(&Setup { members: 3, ..Setup::default() }, 0);
    let membership = others.member(leader).membership().expect("it runs");
    let (cluster, mut rounds) = (rounds::Cluster { member_id: 1, leader, membership }, Rounds::new(true));
    let (mut now, mut asked) = (Instant(0), Vec::new());
    while now.0 < 2_500 {
        let mut action = rounds.begin(now, cluster, if now.0 < 2_000 { &[] } else { &[3] }, &view);
        while let rounds::Action::Ask { peer, .. } = action {
            asked.push(format!("{}@{}", peer.id, now.0));
            (_, action) = rounds.answered(cluster, Err("it is down".to_owned()));
        }
        let rounds::Action::End { outcome: Outcome::NoRows(_) | Outcome::Waiting, pause_ms } = action else {
            panic!("{action:?}")
        };
        now.0 += pause_ms;
    }
    assert_eq!(asked.join(" "), "2@0 3@0 2@250 3@250 2@750 3@750 2@1750 3@1750 3@2250 2@2250");
}

#[test]
fn a_fetched_store_keeps_the_log_whenever_the_power_fails() {
    let mut setup = Setup { members: 3, segment_bytes: 4_096, ..Setup::default() };
    setup.raft.log_slack_entries = 1;
    for later in [0, 5] {
        let (cluster, id, peer) = with_damaged_follower(&setup, later);
        let (disk, peer) = (cluster.member(id).disk(), cluster.member(peer));
        let (view, status) = (peer.view().expect("it runs"), peer.status().expect("it runs"));
        let fetch = |disk: &MemDisk| -> Result<u64, String> {
            let mut fetcher = Fetcher::open(files(disk), setup.boot_config(id).wal).map_err(|why| why.to_string())?;
            let mut body = Vec::new();
            fetcher.question().grant(view.clone(), &status)?.write(&mut body).expect("a sound store");
            fetcher.receive(&mut &body[..], true).map_err(|why| why.to_string())
        };
        for (operations, loss) in (0..).flat_map(|count| [(count, Loss::Everything), (count, Loss::Nothing)]) {
            let disk = disk.fork();
            disk.crash_after(operations);
            let is_complete = fetch(&disk).is_ok();
            disk.restart(loss, &mut |_| 0);
            if let Err(error) = boot_of(&disk, &setup, id) {
                assert_eq!((Part::of(&error), is_complete), (Some(Part::Store), false), "{operations}: {error}");
                fetch(&disk).expect("a second attempt");
            }
            let booted = boot_of(&disk, &setup, id).expect("a boot");
            let own = booted.consensus.status();
            assert_eq!((booted.member_id, own.term, own.last_index), (id, status.term, status.last_index));
            assert!(own.vote != 0 || later > 0, "a vote lasts as long as its term");
            assert_eq!(booted.applier.view().rows(Revision::default(), 99), view.rows(Revision::default(), 99));
            if is_complete {
                assert!(operations > 10 && disk.contents("damaged/member/snap/db").is_ok());
                break;
            }
        }
    }
}

#[test]
fn half_of_the_files_never_stay_in_place() {
    let setup = Setup { members: 3, segment_bytes: 4_096, ..Setup::default() };
    let (cluster, id, _) = with_damaged_follower(&setup, 0);
    let is_data = |path: &&String| path.ends_with(".seg") || path.ends_with("/db");
    let in_place =
        |disk: &MemDisk| disk.files().iter().filter(is_data).filter(|path| path.starts_with("member")).count();
    let all = in_place(cluster.member(id).disk());
    for (operations, loss) in (0..).flat_map(|count| [(count, Loss::Everything), (count, Loss::Nothing)]) {
        let disk = cluster.member(id).disk().fork();
        disk.crash_after(operations);
        let is_complete = files(&disk).put_aside().is_ok();
        disk.restart(loss, &mut |_| 0);
        if files(&disk).is_putting_aside() {
            files(&disk).finish_putting_aside().expect("the rest");
        }
        let is_aside = files(&disk).peers() == Some(Peers { is_aside: true, ..Peers::default() });
        assert_eq!(in_place(&disk), if is_aside { 0 } else { all }, "{operations}");
        assert_eq!(disk.files().iter().filter(is_data).count(), all, "{operations}");
        if is_complete {
            return assert!(is_aside && all > 2);
        }
    }
}

fn member(id: u64, has_run: bool) -> Member {
    let client_urls = Vec::from_iter(has_run.then(|| format!("http://m{id}:2379")));
    Member { id, name: format!("m{id}"), peer_urls: vec![format!("http://m{id}:2380")], client_urls, is_learner: false }
}

fn applicant(id: u64) -> Applicant {
    let Member { name, peer_urls, .. } = member(id, false);
    Applicant { name, peer_urls, ..Applicant::default() }
}

#[test]
fn a_cluster_is_founded_only_if_nobody_can_have_its_data() {
    let empty = |founds| Heard::Applicant(Presence { nonce: 0, founds, has_data: false });
    let cluster = |cluster_id, has_run| Heard::Cluster {
        cluster_id,
        members: vec![member(1, true), member(3, has_run)],
        history: Default::default(),
    };
    for (founds, first, second, expected) in [
        (Some(7), empty(Some(7)), empty(Some(7)), "found"),
        (Some(7), Heard::Silent, empty(Some(7)), "wait"),
        (Some(7), empty(None), empty(Some(7)), "wait"),
        (Some(7), empty(Some(8)), empty(Some(7)), "wait"),
        (None, empty(None), empty(None), "wait"),
        (Some(7), cluster(7, false), empty(Some(7)), "enter"),
        (Some(7), cluster(7, false), cluster(7, false), "enter"),
        (Some(7), cluster(7, false), Heard::Silent, "apply"),
        (Some(7), cluster(7, false), empty(None), "apply"),
        (Some(7), cluster(7, false), cluster(7, true), "apply"),
        (Some(7), cluster(7, true), empty(Some(7)), "apply"),
        (Some(7), cluster(7, false), cluster(8, false), "wait"),
    ] {
        let heard = [("m1".to_owned(), first), ("m2".to_owned(), second)];
        let found = match rejoin::plan(&applicant(3), founds, &heard) {
            Plan::Found => "found",
            Plan::Enter(_) => "enter",
            Plan::Apply => "apply",
            Plan::Wait(_) => "wait",
        };
        assert_eq!(found, expected, "{heard:?}");
    }
}

/// Lets a sponsor in the cluster of members 1 to 3 decide until it has a verdict. Member 4 has been removed.
fn sponsored(applicant: &Applicant, connected: &[u64]) -> (Verdict, Membership) {
    let (mut open, mut membership) = (Open::on(MemDisk::new()), Membership::default());
    let mut apply = |membership: &mut Membership, change: Change| {
        membership.apply_conf_change(&mut open.store, &change.to_conf_change()).expect("a valid change")
    };
    (1..=4).for_each(|id| apply(&mut membership, Change::Add { member: member(id, true), max_learners: None }));
    apply(&mut membership, Change::Remove { id: 4 });
    loop {
        let local = Local { member_id: 1, cluster_id: 7 };
        match (Sponsor {
            local,
            has_quorum: true,
            token: "t",
            membership: &membership,
            connected,
            max_learners: 1,
            unsound: &[],
            store_bytes: 0,
        })
        .decide(applicant)
        {
            Decision::Say(verdict) => return (verdict, membership),
            Decision::Change(change) => apply(&mut membership, change),
        }
    }
}

#[test]
fn a_sponsor_replaces_only_a_member_that_is_gone() {
    let damaged = |id| Applicant { has_files: true, lost_id: id, cluster_id: 7, ..applicant(id) };
    for (applicant, connected, expected) in [
        (applicant(3), &[2, 3][..], "is running"),
        (damaged(3), &[2, 3], "is running"),
        (applicant(1), &[], "is running"),
        (Applicant { name: "m3".to_owned(), ..applicant(5) }, &[2], "has this name"),
        (Applicant { token: Some("other".to_owned()), ..applicant(3) }, &[2], "--initial-cluster-token"),
        (Applicant { cluster_id: 8, ..damaged(3) }, &[2], "Refused"),
        (damaged(4), &[2, 3], "has been removed"),
        (Applicant { is_wanted: true, ..damaged(4) }, &[2, 3], "PutAside"),
        (Applicant { is_wanted: true, ..damaged(5) }, &[2, 3], "Refused"),
        (
            Applicant { is_wanted: true, is_sound: true, history: "1-3-0".parse().ok(), ..damaged(4) },
            &[2, 3],
            "history",
        ),
        (applicant(5), &[2], "only 2 of the 3 voters"),
        (damaged(3), &[2], "PutAside"),
    ] {
        let (verdict, membership) = sponsored(&applicant, connected);
        assert!(format!("{verdict:?}").contains(expected), "{applicant:?}: {verdict:?}");
        assert_eq!(membership.conf_state().voters, [1, 2, 3]);
    }
    for (applicant, voters) in
        [(applicant(3), 2), (applicant(5), 3), (Applicant { stays_learner: true, ..applicant(3) }, 2)]
    {
        let connected = &[2, 3][..voters - 1];
        let (Verdict::Enter(place), membership) = sponsored(&applicant, connected) else { panic!("{applicant:?}") };
        let learner = membership.member(place.member_id).expect("it is listed");
        assert!(learner.is_learner && learner.id > 5 && membership.voters().count() == voters);
        assert_eq!(is_to_be_promoted(7, learner), !applicant.stays_learner);
    }
}

#[test]
fn a_peer_gets_six_repairs_and_then_one_in_ten_minutes() {
    let (mut allowance, urls) = (Allowance::default(), member(1, false).peer_urls);
    let allowed = (0..25).filter(|minute| {
        let now = Instant(minute * 60_000);
        allowance.check(now, &urls).map(|()| allowance.spend(now, &urls)).is_ok()
    });
    assert_eq!(Vec::from_iter(allowed), [0, 1, 2, 3, 4, 5, 10, 20]);
    assert_eq!(allowance.check(Instant(0), &member(2, false).peer_urls), Ok(()));
}

proptest! {
    #![proptest_config(soak::property(32, 1))]

    #[test]
    fn no_question_for_rows_causes_a_panic(rows: Vec<(i64, u32)>, noise: Vec<u8>) {
        let mut open = Open::on(MemDisk::new());
        open.write(1, 3);
        let encoded = rows.into_iter().flat_map(|(main, sub)| {
            let mut row = Vec::new();
            prost::encoding::int64::encode(1, &(main >> (sub % 64)), &mut row);
            prost::encoding::uint32::encode(2, &(sub >> (sub % 32)), &mut row);
            [vec![0x0a, row.len() as u8], row].concat()
        });
        for bytes in [encoded.collect(), noise] {
            let _ = rows::Question::decode(&bytes[..]).map(|question| question.answer(&open.store.view()));
        }
    }
}
