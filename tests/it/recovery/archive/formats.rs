//! The parsers around the archive: objects, keys and times.

use bytes::Bytes;
use lockstep_core::calendar;
use lockstep_core::member::archive::format::{self, ClockStep, End, Header, Kind, Segment, Snapshot};
use lockstep_core::member::moments::{Moment, Moments};
use lockstep_host::archive::keys::{Identity, Recipient};
use lockstep_host::archive::{Place, envelope};
use lockstep_host::text::time;
use lockstep_proto::raftpb::Entry;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::util::soak;

/// A pair of `age-keygen` that protects nothing.
const PUBLIC: &str = "age1uycfdjflk6yzh66sdtjtgjaqcsx290nn406jl50lrd5y07ge8amspqk6d6";
const PRIVATE: &str = "AGE-SECRET-KEY-1C2538GM8UFSVHV5C4XNF4N2A8EN60L5RJH8R2LV7GLHS38S2R7QSRZNM7J";

const CENTRAL_EUROPE: &str = "CET-1CEST,M3.5.0,M10.5.0/3";

#[test]
fn a_key_of_low_order_is_refused() {
    assert!(Recipient::parse("age1qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq5cu47z").is_err());
}

#[test]
fn times_are_read_or_refused_with_their_cause() {
    // 2026-12-01T12:00:00Z
    let now_ms = 1_796_126_400_000;
    for (text, expected) in [
        ("2026-03-01T14:30:00Z", "2026-03-01T14:30:00.000Z"),
        ("2026-03-01t14:30:00.123456789+02:00", "2026-03-01T12:30:00.123Z"),
        ("2026-03-01 14:30:00,5 -0130", "2026-03-01T16:00:00.500Z"),
        (" 2026-03-01 14:30 ", "2026-03-01T13:30:00.000Z"),
        ("2026-07-01 14:30", "2026-07-01T12:30:00.000Z"),
        ("2026-07-01 14:30 UTC", "2026-07-01T14:30:00.000Z"),
        ("10m ago", "2026-12-01T11:50:00.000Z"),
        ("2d 1h30m ago", "2026-11-29T10:30:00.000Z"),
        ("2026-10-25 02:30", "write 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00"),
        ("2026-03-29 02:30", "did not occur"),
        ("2026-03-01 14:30 CST", "has a time zone that is not"),
        ("01/03/2026 14:30", "which number is the day"),
        ("14:30", "has no date"),
        ("2026-03-01", "has no time of day"),
        ("2026-02-30 10:00", "not in the calendar"),
        ("2027-01-01 10:00", "is in the future"),
        ("10m", "write \"10m ago\""),
        ("-10m ago", "has no duration"),
        ("ago", "has no duration"),
        ("", "is not a time"),
    ] {
        let found = time::parse_at(text, now_ms, CENTRAL_EUROPE).map_or_else(|error| error, time::show);
        assert!(found.contains(expected), "{text}: {found}");
    }
}

#[test]
fn an_object_of_a_newer_format_is_refused() {
    let error = Header::decode("a", br#"{"format":2,"kind":"new"}"#).expect_err("an error").to_string();
    assert!(error.contains("format 2") && error.contains("newer Lockstep"), "{error}");
}

#[test]
fn old_moments_are_thinned_out_but_never_become_earlier() {
    let (mut moments, count) = (Moments::default(), 1_000_000);
    (1..=count).for_each(|index| moments.record(Moment { index, revision: index as i64, unix_ms: index }));
    assert!(moments.after(0).len() <= 1 << 17);
    for revision in (2..count).step_by(997) {
        let unix_ms = moments.after(revision - 1)[0].unix_ms;
        assert!((revision..=revision + 1 + (count - revision) / 2_000).contains(&unix_ms), "{revision} at {unix_ms}");
    }
}

proptest! {
    #![proptest_config(soak::property(128, 42))]

    #[test]
    fn an_object_is_read_back_and_any_change_is_noticed(
        body in vec(any::<u8>(), 0..3_000), encrypts: bool, at: usize, bit in 0u8..8,
    ) {
        let recipients = Vec::from_iter(encrypts.then(|| Recipient::parse(PUBLIC).expect("a key")));
        let identities = Identity::parse(PRIVATE).expect("a key");
        let header = &body[..body.len().min(300)];
        let mut stored = envelope::seal(header, &body, &recipients).expect("an object");
        let object = envelope::open("a", &stored, &identities).expect("it is intact");
        prop_assert_eq!((&object.header[..], object.body.as_deref()), (header, Some(&body[..])));
        prop_assert_eq!(envelope::open("a", &stored, &[]).expect("it is intact").body.is_none(), encrypts);
        let at = at % stored.len();
        prop_assert!(envelope::open("a", &stored[..at], &identities).is_err());
        stored[at] ^= 1 << bit;
        prop_assert!(envelope::open("a", &stored, &identities).is_err());
    }

    #[test]
    fn headers_segments_and_names_are_read_back(
        first in 1u64..1 << 61, data in vec(vec(any::<u8>(), 0..20), 1..10), noise in vec(any::<u8>(), 0..60),
    ) {
        let entry = |(index, data): (u64, Vec<u8>)| {
            Entry { index: Some(index), term: Some(2), data: Some(data.into()), r#type: None }
        };
        let moment = Moment { index: first, revision: 7, unix_ms: first };
        let segment = Segment { moments: vec![moment], entries: (first..).zip(data).map(entry).collect() };
        prop_assert_eq!(&Segment::decode(first, segment.encode().into()).expect("a segment"), &segment);
        prop_assert!(Segment::decode(first + 1, segment.encode().into()).is_err());
        let header = Header { kind: Kind::Log { first, previous: u64::MAX }, end: End::default().after(&segment) };
        prop_assert_eq!(Header::decode("a", &header.encode()), Ok(header));
        prop_assert_eq!(format::parse_log_name(3, &format::log_name(3, first)), Some(first));
        prop_assert!(format::log_name(3, first / 2) < format::log_name(3, first));
        let snapshot = Snapshot { moment, log_from: first };
        prop_assert_eq!(Snapshot::parse(3, &snapshot.name(3)), Some(snapshot));
        let step = ClockStep { first, from_ms: first, to_ms: first / 2 };
        prop_assert_eq!(ClockStep::parse(3, &step.name(3)), Some(step));
        prop_assert!(Header::decode("a", &noise).is_err());
        let _ = Segment::decode(first, Bytes::from(noise));
    }

    #[test]
    fn a_time_is_read_as_it_is_shown(unix_ms in 0u64..4_000_000_000_000) {
        prop_assert_eq!(time::parse_at(&time::show(unix_ms), u64::MAX / 2, CENTRAL_EUROPE), Ok(unix_ms));
        let local = calendar::of_unix((unix_ms / 1_000) as i64 + 3_600).to_string();
        prop_assert_eq!(time::parse_at(&local, u64::MAX / 2, "CET-1"), Ok(unix_ms / 1_000 * 1_000));
    }

    #[test]
    fn no_text_causes_a_panic_and_no_typo_makes_another_key(
        text in "[-+:.,/ 0-9TZdhmsago\\[\\]=\né]{0,40}", at in 4usize..62, digit in "[a-z0-9]",
    ) {
        let _ = (time::parse_at(&text, 1 << 41, CENTRAL_EUROPE), Identity::parse(&text));
        let _ = Place::parse(&format!("s3://{text}"));
        let typed = format!("{}{digit}{}", &PUBLIC[..at], &PUBLIC[at + 1..]);
        prop_assert_eq!(Recipient::parse(&typed).is_ok(), typed == PUBLIC);
    }
}
