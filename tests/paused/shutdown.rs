//! A shutdown waits for requests in flight, but for one second at most.

use crate::util::clock::{HOUR_MS, at, now_ms, paused};
use crate::util::recorder::Event::{Closed, GoAway, Head, Ping};
use crate::util::recorder::Recorder;
use crate::util::server::{Server, closed, slow_routes};

#[test]
fn a_shutdown_ends_with_the_last_answer_or_at_its_limit() {
    for (path, end) in [("/at/300", (300, Some(200))), ("/at/1099", (1_099, Some(200))), ("/at/1101", (1_100, None))] {
        paused(async {
            let server = Server::start(slow_routes());
            let (idle, busy) = (server.send("").await, server.get(path).await);
            at(100).await;
            let stopping = async {
                server.shut_down().await;
                now_ms()
            };
            assert_eq!(tokio::join!(stopping, closed(idle), closed(busy)), (end.0, (100, None), end));
        });
    }
}

#[test]
fn a_client_that_ignores_the_goaway_does_not_delay_a_shutdown() {
    paused(async {
        let server = Server::start(slow_routes());
        let mut client = Recorder::connect(&server).await;
        client.call(1, "/never", &[]).await;
        client.call(3, "/at/600", &[]).await;
        at(100).await;
        server.shut_down().await;
        assert_eq!(now_ms(), 1_100);
        let expected = [(100, GoAway(String::new())), (100, Ping), (600, Head(3)), (1_100, Closed)];
        assert_eq!(client.events_before(HOUR_MS).await, expected);
    });
}
