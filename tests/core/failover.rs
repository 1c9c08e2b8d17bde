//! Early elections, writes that are proposed again, and relays: their figures in scenarios, and the relay's envelopes.

use lockstep_core::member::relay::{Content, Effect, Envelope, Relay, Throttle};
use lockstep_core::ports::clock::Instant;
use lockstep_sim::report::Verdict;
use lockstep_sim::scenario::Scenario;
use lockstep_sim::world::{self, Options, Script};
use lockstep_testing::soak;
use proptest::prelude::*;

use crate::simulation::played;

const ALL_ON: &str = "knob early_election 1; knob propose_again 1; knob relay 1";
const ALL_SERVED: &str = "expect answered above 99.9%";

/// The members, and the lines of a scenario, separated by `;`. `served` stands for [`ALL_SERVED`].
#[rustfmt::skip]
const PASSING: &[(u64, &str)] = &[
    (3, "load put every 5ms at 2,3; 2s kill 1 for 5s; expect gap below 20ms; expect elections below 2; served"),
    (5, "load put every 5ms at 2,3,4,5; 2s kill 1 for 5s; expect gap below 20ms; expect elections below 2; served"),
    (3, "load get every 5ms at 2,3; 2s kill 1 for 5s; expect gap below 20ms; served"),
    (3, "load put every 10ms at 2,3; 2s pause 1 for 5s; expect gap above 1s; expect gap below 1.2s; served"),
    (3, "load put every 10ms at 2,3; 2s crash 1 for 5s; expect gap below 1.2s; served"),
    (3, "load put every 5ms; 2s move-leader 2; expect gap below 20ms; served"),
    // A connection that has ended half a second before says nothing about this one.
    (3, "load put every 5ms at 2,3; 1500ms disconnect 2->3 for 50ms; 2s kill 1 for 5s; expect gap below 20ms; served"),
    // Wrong signs.
    (3, "load put every 10ms; 2s disconnect 1->2 for 50ms; 4s disconnect 2->1 for 50ms; expect elections below 1; served"),
    (3, "load put every 10ms; 2s reset for 30ms; 4s reset for 170ms; 6s reset for 450ms; expect elections below 1; served"),
    // Dead links. If they last, the leadership moves once, to the member that has all its links.
    (3, "load put every 50ms; 2s split 1|2 for 6s; 7s expect 3 leads; expect elections below 2; expect gap below 700ms at 2; served"),
    (3, "load put every 50ms; 2s half-open 1->2 for 3s; 6s half-open 3->1 for 3s; expect elections below 1; served"),
    (3, "load put every 50ms at 2,3; 1s split 2|3 for 8s; 2s pause 1 for 1s; served"),
    (5, "load put every 50ms; 2s split 1|2,4,5 for 7s; 2s split 2|4,5 for 7s; 2s split 4|5 for 7s; 4s expect 3 leads; expect elections below 2; served"),
    // No member has more links, or only a distant one. Then the leader stays.
    (5, "load put every 50ms; 2s ring 1,2,3,4,5 for 7s; expect elections below 1; served"),
    (5, "load put every 50ms at 2; 1s split 1|2 for 8s; 1s split 3|4,5 for 8s; 3s kill 4 for 6s; expect elections below 1; served"),
    (5, "load put every 50ms at 1; 1s latency 4->* by 60ms for 9s; 2s split 1,2,3|5 for 7s; expect elections below 1; expect p99 below 20ms"),
    // The writes need two thirds of each link, so the detour must yield.
    (4, "knob segment_bytes 1048576; load put every 100ms at 1 bytes 65000; 1s bandwidth 1->* 1000000 bytes/s for 9s; 2s ring 1,2,3,4 for 8s; expect elections below 1; expect p99 below 300ms; served"),
    // On wide links the member behind the detour keeps up.
    (4, "knob segment_bytes 1048576; knob delay_us 15000; load put every 100ms at 1 bytes 40000; load get every 100ms at 3; 2s ring 1,2,3,4 for 8s; served"),
    // A member that lacks much waits for a better leader only for a while.
    (3, "knob segment_bytes 1048576; knob priorities 1; load put every 100ms at 1 bytes 65000; load get every 100ms at 2; 1s split 1|2 for 9s; 1s pause 2 for 2s; 9s expect 1 leads; expect gap below 4s at 2"),
    // A successor whose links are too narrow for a leader hands back.
    (3, "knob segment_bytes 1048576; knob request_timeout_ms 5000; load put every 100ms at 1 bytes 5000; 1s bandwidth 3->1 25000 bytes/s for 14s; 1s split 1|2 for 14s; 5s expect 3 leads; 13s expect 1 leads; served"),
    // The window of a detour recovers from lost appends.
    (4, "load get every 50ms at 3; load put every 50ms at 1; 1s ring 1,2,3,4 for 9s; 3s drop 1->* * for 150ms; expect elections below 1; served"),
    // Each mechanism needs all members that take part in it.
    (3, "knob plain_member 3; load put every 50ms; 2s split 1|2 for 6s; expect gap above 5s at 2"),
    (3, "knob plain_member 3; load put every 10ms at 2,3; 2s kill 1 for 5s; expect gap above 800ms"),
    (3, "knob pre_vote 0; load put every 10ms at 2,3; 2s kill 1 for 5s; expect gap above 800ms"),
    (3, "knob plain_member 1; knob request_timeout_ms 7000; load put every 10ms at 2,3; 2s pause 1 for 7s; expect answered below 95%"),
];

#[test]
fn clients_hardly_notice_a_failure() {
    for (members, lines) in PASSING {
        let until = if lines.contains("for 14s") { 15 } else { 10 };
        let text = format!("members {members}; until {until}s; {ALL_ON}; {lines}").replace("served", ALL_SERVED);
        let scenario = Scenario::parse(&text.replace(';', "\n")).expect(lines);
        match world::run(Script::Scenario(scenario), Options::default()).verdict {
            // Only a line that expects a long gap may meet a limit of Raft.
            Verdict::Limit(met) if lines.contains("gap above") => assert_eq!(met.names(), "a limit of Raft"),
            verdict => assert_eq!(verdict, Verdict::Ok, "{lines}"),
        }
    }
}

#[test]
fn a_write_is_not_sent_after_its_client_has_left() {
    // The write waits for a leader, or it was lost on its way to one that stays.
    for fault in ["1s isolate 3 for 3s", "2900ms isolate 3 for 700ms"] {
        for (patience, last) in [("within 200ms", "new"), ("", "old")] {
            let text = format!(
                "members 3; until 9s; {ALL_ON}; knob request_timeout_ms 7000; {fault}
                3s client 1 at 3 call put k old {patience}; 3300ms client 2 at 1 put k new; 5500ms client 3 at 1 get k"
            );
            let trace = played(&text.replace(';', "\n"));
            let read = Vec::from_iter(trace.lines().filter(|line| line.contains("client 3 ")).take(2)).concat();
            assert!(read.contains(last), "{fault}, {patience}: {read}");
        }
    }
}

#[test]
fn a_relayed_snapshot_leaves_most_of_a_narrow_link_to_the_quorum() {
    // The link's bytes in a millisecond, its round trip, and the bytes in a millisecond that the snapshot may get.
    for (link, round_trip_ms, expected) in
        [(2_500, 1, 500..850), (125_000, 1, 50_000..125_000), (125_000, 150, 5_000..125_000)]
    {
        let (mut throttle, mut took_ms) = (Throttle::default(), round_trip_ms);
        let (mut bytes, mut all_ms) = (0, 0);
        for _ in 0..1_000 {
            let rest_ms = throttle.rest_ms(took_ms);
            let burst = throttle.burst_bytes();
            took_ms = round_trip_ms + burst / link;
            bytes += burst;
            all_ms += rest_ms + took_ms;
        }
        assert!(expected.contains(&(bytes / all_ms)), "{} of {link}", bytes / all_ms);
    }
}

fn envelopes() -> impl Strategy<Value = Envelope> {
    let message = (any::<Vec<u8>>(), any::<bool>())
        .prop_map(|(bytes, is_append)| Content::Message { bytes: bytes.into(), is_append });
    let probe = any::<u64>().prop_map(|tick| Content::Probe { tick });
    let echo = any::<u64>().prop_map(|tick| Content::Echo { tick });
    (0..6u64, 0..6u64, prop_oneof![message, probe, echo]).prop_map(|(origin, destination, content)| Envelope {
        origin,
        destination,
        content,
    })
}

/// Probes once kept such links full for good. Without relays, the gap is 4 s.
#[test]
fn probes_let_congested_links_recover() {
    played(
        "members 5\nuntil 30s\ndefaults server\nload put every 2s failover\n1s bandwidth *->* 800 bytes/s for 29s\n\
         3s latency *->* by 1500ms for 3s\nexpect gap below 15s",
    );
}

proptest! {
    #![proptest_config(soak::property(256, 1))]

    /// Member 1 of the members 1 to 4 gets any envelopes, also from and for strangers.
    #[test]
    fn an_envelope_takes_one_hop_between_members(arrivals in prop::collection::vec((0..6u64, envelopes()), 0..40)) {
        let (mut relay, members) = (Relay::new(1, 10), [1, 2, 3, 4]);
        for (from, envelope) in arrivals {
            relay.tick(Instant(0), &members, 2);
            prop_assert_eq!(&Envelope::read(&envelope.clone().hop(from, 1)), &Some(envelope.clone()));
            let Some(effect) = relay.receive(Instant(0), from, envelope.clone()) else { continue };
            prop_assert!([from, envelope.origin, envelope.destination].iter().all(|id| members.contains(id)));
            if envelope.destination != 1 {
                prop_assert_eq!(from, envelope.origin);
                prop_assert_eq!(effect, Effect::Send(envelope.clone().hop(1, envelope.destination).into()));
            }
        }
    }
}
