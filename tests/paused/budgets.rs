//! The memory that requests and connections share, and how long a request waits for it.

use axum::body::Body;
use axum::{Extension, Router};
use lockstep_core::member::fair::Flow;
use lockstep_server::api::budget::Budget;
use lockstep_server::connection::limits::Account;
use tonic::Code;

use crate::util::clock::{at, ms, now_ms, paused};
use crate::util::server::{Server, closed, slow_routes};

const MIB: usize = 1 << 20;

fn drop_at(time_ms: u64, held: impl Send + 'static) {
    tokio::spawn(async move {
        at(time_ms).await;
        drop(held);
    });
}

/// The accounts of so many connections to one server. A connection counts for as long as its account exists.
async fn accounts(count: usize) -> Vec<Account> {
    let (sender, accounts) = std::sync::mpsc::channel();
    let pass_on = async move |Extension(account): Extension<Account>| sender.send(account).expect("a receiver");
    let server = Server::start(Router::new().fallback(pass_on));
    for _ in 0..count {
        closed(server.get("/").await).await;
    }
    accounts.try_iter().collect()
}

#[test]
fn a_large_read_waits_for_memory_until_the_time_limit_and_others_do_not_wait() {
    for (freed_ms, end) in [(6_999, (6_999, None)), (7_001, (7_000, Some(Code::ResourceExhausted)))] {
        paused(async {
            let (budget, flow) = (Budget::new(ms(7_000)), Flow::numbered(1));
            drop_at(freed_ms, budget.whole(flow, 128 << 20).await.expect("the whole pool"));
            budget.whole(flow, 32 << 10).await.expect("a small answer");
            budget.selections(flow, 256 << 20).await.expect("another pool");
            assert_eq!(now_ms(), 0);
            let refusal = budget.whole(flow, (32 << 10) + 1).await.err();
            assert_eq!((now_ms(), refusal.map(|status| status.code())), end);
        });
    }
}

#[test]
fn a_request_waits_while_its_own_connection_has_too_much_unread() {
    for (unread_mib, answered_ms) in [(63, 0), (64, 1_300)] {
        paused(async {
            let (accounts, app) = (accounts(2).await, slow_routes().into());
            let (stalled, other) = (&accounts[0], &accounts[1]);
            drop_at(1_250, stalled.take_stream().expect("a stream").charge(vec![0; unread_mib * MIB].into()));
            for (account, time_ms) in [(other, 0), (stalled, answered_ms)] {
                let answer =
                    account.serve(&app, http::Request::get("/at/0").body(Body::empty()).expect("a request")).await;
                assert_eq!((now_ms(), answer.status().as_u16()), (time_ms, 200));
            }
        });
    }
}

/// Each of 16 connections in turn takes all that it can get.
#[test]
fn beyond_the_total_each_connection_gets_its_fair_share() {
    type Take = fn(&Account, usize) -> bool;
    // The shares in MiB of the first connections, and that of each later one.
    let cases: [(Take, &[usize], usize); 2] = [(Account::receive, &[96; 5], 32), (Account::watch, &[256; 4], 64)];
    for (take, first, later) in cases {
        let accounts = paused(accounts(16));
        let taken =
            Vec::from_iter(accounts.iter().map(|account| (0..1_024).take_while(|_| take(account, MIB)).count()));
        assert_eq!(taken, [first, &vec![later; 16 - first.len()]].concat());
    }
}
