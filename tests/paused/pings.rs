//! When the server pings a client, and how often a client may ping.

use axum::Router;
use lockstep_server::connection::app::{App, Pings};
use lockstep_server::connection::listen::ServeOptions;

use crate::util::clock::{HOUR_MS, at, ms, paused};
use crate::util::http2::{ACK, PING, frame};
use crate::util::recorder::Event::{Closed, GoAway, Ping, Pong};
use crate::util::recorder::Recorder;
use crate::util::server::{Server, slow_routes};

#[test]
fn a_silent_client_is_pinged_and_then_disconnected() {
    // The flags for the interval and the timeout, and the times of the ping and of the end.
    for (interval_ms, timeout_ms, pinged_ms, closed_ms) in [
        (1_000, 1_000, 1_000, 2_000),
        (30_000, 7, 30_000, 30_007),
        (1, 5_500, 1_000, 6_500),
        (0, 1_000, 2 * HOUR_MS, 2 * HOUR_MS + 20_000),
        (1_000, 0, 2 * HOUR_MS, 2 * HOUR_MS + 20_000),
    ] {
        paused(async {
            let options = ServeOptions::with_pings(1, ms(interval_ms), ms(timeout_ms), ms(0));
            let server = Server::start_with(slow_routes(), options, None);
            let events = Recorder::connect(&server).await.events_before(3 * HOUR_MS).await;
            assert_eq!(events, [(pinged_ms, Ping), (closed_ms, Closed)]);
        });
    }
}

#[test]
fn each_frame_of_the_client_restarts_the_interval() {
    paused(async {
        let server = Server::start_with(slow_routes(), ServeOptions::with_pings(1, ms(1_000), ms(9_000), ms(0)), None);
        let mut client = Recorder::connect(&server).await;
        at(999).await;
        client.call(1, "/never", &[]).await;
        for answered_ms in [2_100, 12_099] {
            at(answered_ms).await;
            client.send(frame(PING, ACK, 0, b"lockstep")).await;
        }
        assert_eq!(
            client.events_before(HOUR_MS).await,
            [(1_999, Ping), (3_100, Ping), (13_099, Ping), (22_099, Closed)]
        );
    });
}

#[test]
fn the_third_early_ping_ends_the_connection() {
    const COUNT: u64 = 10;
    // The port's rule, the flag for the minimum time, an open call, the time between pings, and the last ping.
    for (rule, min_ms, call, pause_ms, last) in [
        (Pings::Limited, 5_000, Some("/never"), 4_999, Some(4)),
        (Pings::Limited, 5_000, Some("/never"), 5_000, None),
        (Pings::Limited, 0, Some("/never"), 299_999, Some(4)),
        (Pings::Limited, 0, Some("/never"), 300_000, None),
        (Pings::Limited, 5_000, None, 2 * HOUR_MS - 1, Some(4)),
        (Pings::Limited, 5_000, None, 2 * HOUR_MS, None),
        // The answer forgives the pings before it, and the next one.
        (Pings::Limited, 5_000, Some("/at/35"), 10, Some(7)),
        (Pings::LimitedWithoutTls, 5_000, None, 10, Some(4)),
        (Pings::Unlimited, 5_000, None, 10, None),
    ] {
        let mut events = paused(async {
            let options = ServeOptions::with_pings(1, ms(3 * HOUR_MS), ms(1_000), ms(min_ms));
            let services = slow_routes().route("/never", axum::routing::any(std::future::pending::<()>));
            let server = Server::start_with(App::of_services(None, services, Router::new(), rule), options, None);
            let mut client = Recorder::connect(&server).await;
            if let Some(path) = call {
                client.call(1, path, &[]).await;
            }
            for nth in 1..=COUNT {
                at(nth * pause_ms).await;
                client.send(frame(PING, 0, 0, b"lockstep")).await;
            }
            client.events_before(COUNT * pause_ms + HOUR_MS).await
        });
        events.retain(|(_, event)| matches!(event, Pong | GoAway(_) | Closed));
        let mut expected = Vec::from_iter((1..=last.unwrap_or(COUNT)).map(|nth| (nth * pause_ms, Pong)));
        if let Some(last) = last {
            expected.extend([GoAway("too_many_pings".to_owned()), Closed].map(|event| (last * pause_ms, event)));
        }
        assert_eq!(events, expected, "{min_ms} {call:?} {pause_ms}");
    }
}
