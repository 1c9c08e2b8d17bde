//! A leader had archived only the first entry of a batch, and its successor dated the batch after a restart. A restore
//! to a time before that restart lacked the batch, and reported success.

use lockstep_core::member::archive::catalog::{Contents, Stretch};
use lockstep_core::member::archive::format::{self, End, Header, Kind, Segment, Snapshot};
use lockstep_core::member::archive::times::{self, Located};
use lockstep_core::member::moments::Moment;
use lockstep_core::ports::bucket::Bucket;
use lockstep_proto::raftpb::Entry;
use lockstep_sim::bucket::MemBucket;

#[test]
fn a_moment_of_two_objects_is_as_exact_as_its_last_writer() {
    let moment = |index| Moment { index, revision: index as i64, unix_ms: 1_000 * index };
    let entry = |index, term| Entry { index: Some(index), term: Some(term), data: Some("put".into()), r#type: None };
    for (last_term, expected) in [(1, Located::At(2)), (2, Located::After(moment(2)))] {
        let (bucket, mut end) = (MemBucket::default(), End::default());
        for (first, dated, term) in [(2, 2, 1), (4, 5, last_term)] {
            let entries = vec![entry(first, 1), entry(first + 1, term)];
            let segment = Segment { moments: vec![moment(dated)], entries };
            let kind = Kind::Log { first, previous: end.witness.hash };
            end = end.after(&segment);
            let header = Header { kind, end }.encode();
            bucket.create(&format::log_name(0, first), &header, &segment.encode()).expect("a free name");
        }
        let snapshots = vec![Snapshot { moment: moment(1), log_from: 2 }];
        let stretches = vec![Stretch { snapshots, to: end.moment, last_index: end.index }];
        let contents = Contents { timeline: end.timeline, stretches, newest: end.moment, damage: None };
        assert_eq!(times::locate(&bucket, &contents, 4_000), Ok(expected));
    }
}
