//! The queues in front of what may hang: the connection to a peer, and an output of the log.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::time::Instant;

use lockstep_proto::raftpb::Message;
use shuttle::future::block_on;
use shuttle::thread::scope;

use crate::log_queue::{LogQueue, Next};
use crate::outbox::{Outbox, Pushed};
use crate::{Mutex, NEVER, check};

/// The next messages of a connection, or `None` if it has ended.
fn take(outbox: &Outbox, generation: u64) -> Option<VecDeque<Message>> {
    let mut batch = VecDeque::new();
    block_on(poll_fn(|cx| outbox.poll_take(generation, &mut batch, cx))).then_some(batch)
}

#[test]
fn a_connection_wakes_for_its_messages() {
    check(|| {
        let outbox = Outbox::default();
        let generation = outbox.attach(false).generation;
        scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    assert_eq!(outbox.push(&mut Message::default(), false), Pushed::Queued);
                    outbox.wake();
                });
            }
            let mut taken = 0;
            while taken < 3 {
                taken += take(&outbox, generation).expect("it is attached").len();
            }
        });
    });
}

#[test]
fn a_connection_wakes_when_it_is_closed_or_replaced() {
    let ends: [fn(&Outbox); 2] = [Outbox::close, |outbox| _ = outbox.attach(false)];
    for end in ends {
        check(move || {
            let outbox = Outbox::default();
            let generation = outbox.attach(false).generation;
            scope(|scope| {
                scope.spawn(|| end(&outbox));
                assert!(take(&outbox, generation).is_none());
            });
        });
    }
}

#[test]
fn a_flush_returns_when_each_line_is_written_or_counted() {
    const LINES: u64 = 4;
    check(|| {
        let (queue, handled, began) = (LogQueue::new(2), Mutex::new(0), Instant::now());
        scope(|scope| {
            scope.spawn(|| {
                while let Next { line: Some(line), dropped, is_last } = queue.next() {
                    let mut handled = handled.lock();
                    assert_eq!(line, *handled + dropped);
                    assert!(is_last || line + 1 < LINES);
                    *handled = line + 1;
                }
            });
            (0..LINES).for_each(|line| _ = queue.push(Some(line), 1));
            // A flush gives up after a second, which a busy machine can take between two of its steps.
            while *handled.lock() < LINES {
                queue.flush(began + NEVER);
                assert!(*handled.lock() == LINES || began.elapsed().as_secs() >= 1);
            }
            queue.push(None, 1);
        });
    });
}
