//! Restores by time that have given the state of another time, and reported success.

use lockstep_core::member::archive::catalog::{Contents, Stretch};
use lockstep_core::member::archive::format::{self, ClockStep, End, Header, Kind, Segment, Snapshot};
use lockstep_core::member::archive::times::{self, Located};
use lockstep_core::member::moments::Moment;
use lockstep_core::ports::bucket::Bucket;
use lockstep_proto::raftpb::Entry;
use lockstep_sim::bucket::MemBucket;

fn moment(index: u64) -> Moment {
    Moment { index, revision: index as i64, unix_ms: 1_000 * index }
}

fn entry(index: u64, term: u64) -> Entry {
    Entry { index: Some(index), term: Some(term), data: Some("put".into()), r#type: None }
}

fn locate(segments: impl IntoIterator<Item = Segment>, later: &[Snapshot], unix_ms: u64) -> Located {
    let (bucket, mut end) = (MemBucket::default(), End::default());
    for segment in segments {
        let first = segment.entries[0].index();
        let kind = Kind::Log { first, previous: end.witness.hash };
        let step = ClockStep { first, from_ms: end.moment.unix_ms, to_ms: segment.moments[0].unix_ms };
        if step.to_ms < step.from_ms {
            bucket.create(&step.name(0), b"{}", &[]).expect("a free name");
        }
        end = end.after(&segment);
        let header = Header { kind, end }.encode();
        bucket.create(&format::log_name(0, first), &header, &segment.encode()).expect("a free name");
    }
    let snapshots = [&[Snapshot { moment: moment(1), log_from: 2 }], later].concat();
    let stretches = vec![Stretch { snapshots, to: end.moment, last_index: end.index }];
    let contents = Contents { timeline: end.timeline, stretches, newest: end.moment, damage: None };
    times::locate(&bucket, &contents, unix_ms).expect("a sound bucket")
}

/// A leader had archived only the first entry of a batch, and its successor dated the batch after a restart.
#[test]
fn a_moment_of_two_objects_is_as_exact_as_its_last_writer() {
    for (last_term, expected) in [(1, Located::At(2)), (2, Located::After(moment(2)))] {
        let segments = [(2, 2, 1), (4, 5, last_term)].map(|(first, dated, term)| Segment {
            moments: vec![moment(dated)],
            entries: vec![entry(first, 1), entry(first + 1, term)],
        });
        assert_eq!(locate(segments, &[], 4_000), expected);
    }
}

/// A leader's clock went back. The leader took a snapshot, and crashed before its log had recorded the step.
#[test]
fn a_snapshot_that_is_older_than_the_log_before_it_vouches_for_no_time() {
    let segments = || (2..=9).map(|index| Segment { moments: vec![moment(index)], entries: vec![entry(index, 1)] });
    for log_from in [6, 8] {
        let misdated = Snapshot { moment: Moment { unix_ms: 500, ..moment(7) }, log_from };
        for index in 1..9 {
            assert_eq!(locate(segments(), &[misdated], 1_000 * index + 400), Located::At(index), "from {log_from}");
        }
    }
    // A step of less than a second is never recorded.
    let misdated = Snapshot { moment: Moment { unix_ms: 6_300, ..moment(7) }, log_from: 8 };
    assert_eq!(locate(segments(), &[misdated], 6_400), Located::At(6));
}

/// The clock goes back by 20 seconds, shortly before or after a pause of an hour.
#[test]
fn a_small_overlap_with_a_long_pause_counts_only_for_a_later_step() {
    let middle = |seconds: [u64; 4]| {
        let segments = (2..).zip(seconds).map(|(index, second)| Segment {
            moments: vec![Moment { unix_ms: 1_000 * second, ..moment(index) }],
            entries: vec![entry(index, 1)],
        });
        locate(segments, &[], 1_800_000)
    };
    assert_eq!(middle([50, 30, 43, 3_600]), Located::At(4));
    assert_eq!(middle([2, 3_600, 3_613, 3_593]), Located::After(moment(2)));
}
