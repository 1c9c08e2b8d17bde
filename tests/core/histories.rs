//! The identity of a history as text, and the check before a removal.

use lockstep_core::member::membership::history::History;
use lockstep_core::member::repair::precheck::Condition::{Absent, Corrupt, Damaged, Full, Runs, Sound};
use lockstep_core::member::repair::precheck::{Addition, check};
use lockstep_sim::random::{Purpose, Random};

#[test]
fn a_history_is_read_back_from_its_text_and_other_texts_are_refused() {
    let mut random = Random::new(1, Purpose::Workload);
    for _ in 0..2_000 {
        let [origin, seal, recovery] = [(); 3].map(|()| random.below(u64::MAX) >> random.below(64));
        let mut text = History { origin, seal, recovery }.to_string();
        assert_eq!(text.parse(), Ok(History { origin, seal, recovery }));
        text.insert(random.below(text.len() as u64 + 1) as usize, *random.pick(&['-', ' ', 'x', 'ä']));
        assert!(text.parse::<History>().is_err(), "{text}");
    }
}

#[test]
fn of_two_recoveries_of_one_history_neither_succeeds_the_other() {
    let [former, first, second, later] =
        [0, 1 << 32 | 5, 1 << 32 | 9, 2 << 32 | 1].map(|recovery| History { origin: 1, seal: 3, recovery });
    assert!(first.differs(second) && !first.succeeds(second) && !second.succeeds(first));
    assert!(first.succeeds(former) && later.succeeds(second) && !former.succeeds(first));
}

#[test]
fn a_change_begins_only_if_it_can_finish() {
    let add = Addition { learners: 0, max_learners: 1, store_bytes: 3 << 20, free_bytes: None };
    for (stay, addition, expected) in [
        (&[Sound][..], None, "Ok"),
        (&[Sound, Sound, Absent], None, "Ok"),
        (&[Sound, Absent], None, "start m1 first"),
        (&[Damaged], None, "m0 is damaged"),
        (&[Sound, Damaged, Absent], None, "m1 is damaged"),
        (&[Sound, Sound, Corrupt], None, "m2 is reported as corrupt"),
        (&[Sound, Full], None, "m1 is full"),
        (&[Sound], Some(add), "Ok"),
        (&[Sound, Damaged], Some(add), "Ok"),
        (&[Sound, Runs, Runs, Absent], Some(add), "Ok"),
        (&[Sound, Sound, Absent], Some(add), "start m2 first"),
        (&[Damaged, Runs], Some(add), "m0 is damaged"),
        (&[Sound, Sound], Some(Addition { learners: 1, ..add }), "--max-learners"),
        (&[Sound, Sound], Some(Addition { free_bytes: Some(3 << 20), ..add }), "Ok"),
        (&[Sound, Sound], Some(Addition { free_bytes: Some(1 << 20), ..add }), "lacks 2 MiB"),
    ] {
        let voters = Vec::from_iter(stay.iter().enumerate().map(|(n, condition)| (format!("m{n}"), *condition)));
        let found = format!("{:?}", check(&voters, addition));
        assert!(found.contains(expected), "{stay:?}, {addition:?}: {found}");
    }
}
