//! Tests of the queue with which the threads of a member wake each other.

use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use lockstep_host::os::queue::{Closed, queue};

#[test]
fn the_messages_of_each_sender_arrive_in_order_and_then_the_end() {
    const EACH: u32 = 10_000;
    let (sender, receiver) = queue();
    let senders = [(0, sender.clone()), (1, sender)];
    let threads =
        senders.map(|(number, sender)| thread::spawn(move || (0..EACH).for_each(|n| sender.send((number, n)))));
    let (mut taken, mut batch) = ([0; 2], Vec::new());
    while receiver.take(&mut batch, None).is_ok() {
        assert!(!batch.is_empty(), "without a time limit, there is always a message");
        for (number, n) in batch.drain(..) {
            assert_eq!(n, taken[number]);
            taken[number] += 1;
        }
    }
    assert_eq!(taken, [EACH; 2]);
    threads.into_iter().for_each(|thread| thread.join().expect("a sender"));
}

#[test]
fn a_message_for_later_does_not_wake_the_thread() {
    // The receiver may not sleep yet when the first message arrives, and then takes it at once.
    let did_sleep = (0..100).any(|_| {
        let (sender, receiver) = queue();
        let (done, is_done) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut taken = Vec::new();
            receiver.take(&mut taken, None).expect("a message");
            done.send(taken).expect("the test waits");
        });
        thread::sleep(Duration::from_millis(5));
        sender.send_later(1);
        let early = is_done.recv_timeout(Duration::from_millis(20));
        sender.send(2);
        thread.join().expect("the receiver");
        early.is_err() && is_done.recv() == Ok(vec![1, 2])
    });
    assert!(did_sleep, "every message for later has woken the thread");
}

#[test]
fn without_messages_the_time_limit_ends_the_sleep() {
    let (sender, receiver) = queue();
    let mut taken = vec![0];
    let start = Instant::now();
    assert!(receiver.take(&mut taken, Some(start + Duration::from_millis(5))).is_ok());
    sender.send(1);
    receiver.take_arrived(&mut taken);
    assert_eq!(taken, [0, 1]);
    drop(sender);
    assert!(receiver.take(&mut taken, None).is_err());
}

#[test]
fn a_thread_waits_while_others_take_the_messages_until_the_queue_is_closed() {
    let (sender, receiver) = queue();
    let start = Instant::now();
    let never = start + Duration::from_secs(3_600);
    let mut taken = Vec::new();
    thread::scope(|scope| {
        let waiting = scope.spawn(|| receiver.wait(never));
        sender.send_later(1);
        receiver.wake();
        assert_eq!(waiting.join().expect("the receiver"), Ok(()));
        receiver.take_arrived(&mut taken);

        let waiting = scope.spawn(|| receiver.wait(never));
        receiver.close();
        assert_eq!(waiting.join().expect("the receiver"), Err(Closed));
    });
    sender.send(2);
    receiver.take_arrived(&mut taken);
    assert_eq!(taken, [1]);
}
