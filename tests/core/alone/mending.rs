//! Finds the damage of a running store, and fetches its rows from a peer that also sends wrong ones.

use lockstep_core::member::repair::rows::{self, Answer, Mender, Question};
use lockstep_core::mvcc::{LostRows, Row, View};
use lockstep_core::ports::clock::Instant;
use lockstep_proto::mvccpb::KeyValue;
use lockstep_sim::random::Random;
use prost::Message;

use crate::search::reached;
use crate::store_checks::START;

pub fn is_damaged(view: &View, random: &mut Random) -> bool {
    let bytes = random.between(1, 50_000) as usize;
    let mut steps = std::iter::successors(Some(view.verify(START, bytes)), |step| Some(view.verify(step.next?, bytes)));
    steps.any(|step| step.damaged > 0)
}

/// Returns whether rows were enough.
pub fn mend(view: &View, peer: &View, random: &mut Random) -> bool {
    let mut mender = Mender::default();
    for _ in 0..100 {
        match mender.next(Instant(0), view) {
            rows::Step::Fetch(mut lost) => {
                assert!(!Question::of(&lost).answer(view).is_sound);
                fetch(&mut lost, peer, random);
            }
            rows::Step::Rewrite => return true,
            rows::Step::Replace => return false,
            _ => {}
        }
    }
    panic!("the repair does not end");
}

/// The peer sends wrong rows, and then some or all of the right ones.
fn fetch(lost: &mut LostRows, peer: &View, random: &mut Random) {
    let mut rows = peer.rows_at(lost.wanted(), usize::MAX);
    reached(if rows.len() > 1 { "page fetched" } else { "value fetched" });
    lost.accept(rows.iter().map(|row| falsified(row, random)).collect());
    assert_eq!(lost.wanted().count(), rows.len(), "a wrong row was accepted");
    if random.permille(300) {
        rows.retain(|_| random.permille(500));
        lost.accept(rows);
        return;
    }
    let (mut body, flips) = (Question::of(lost).answer(peer).encode_to_vec(), random.permille(300));
    if flips {
        // This is in the last row, before its lease, its checksum and `is_sound`.
        *body.iter_mut().nth_back(9).expect("a row") ^= 1;
    }
    Answer::decode(&body[..]).expect("an answer").mend(lost);
    assert_eq!(lost.wanted().count(), usize::from(flips));
}

/// A row with another key, revision or length.
fn falsified(row: &Row, random: &mut Random) -> Row {
    let mut kv = KeyValue::decode(row.value.clone()).expect("a row");
    match random.below(3) {
        0 if kv.version > 0 => kv.mod_revision += 1,
        1 if kv.version > 0 => kv.value = [&kv.value[..], b"x"].concat().into(),
        _ => kv.key = kv.key.to_ascii_uppercase().into(),
    }
    Row { revision: row.revision, value: kv.encode_to_vec().into() }
}
