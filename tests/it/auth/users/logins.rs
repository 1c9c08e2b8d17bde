//! Wrong passwords are limited for each address and in total. Nobody can lock out others, or slow them down.

use std::io::Write;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lockstep::proto::etcdserverpb::*;
use lockstep_core::base64;
use lockstep_server::auth::login_limits::{LoginLimits, MAX_ADDRESSES, address_of};
use proptest::prelude::*;

use super::{FLAGS, add_user, change_password, error, with_alice};
use crate::api::gateway::ask;
use crate::proxy::Proxy;
use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind};
use crate::util::http::connect;
use crate::util::request::put;
use crate::util::soak;
use crate::util::wait::eventually;

/// The cost that a server has by default.
const SLOW_HASHES: [&str; 2] = ["--unsafe-no-fsync", "--bcrypt-cost=10"];
const WRONG: &str = "etcdserver: authentication failed, invalid user ID or password";
const TOO_MANY: &str = "etcdserver: too many failed logins from this address, try again in 10 seconds";

fn login(name: &str, password: &str) -> AuthenticateRequest {
    AuthenticateRequest { name: name.to_owned(), password: password.to_owned() }
}

/// etcd checks any number of guesses for a short password. Passwords are hashed with the default cost, which takes
/// about 50 ms.
#[test]
fn cve_2020_15115_a_flood_of_guesses_is_limited_and_locks_out_nobody() {
    let cluster = Cluster::lockstep(1, &SLOW_HASHES);
    let (root, _) = with_alice(&cluster);
    add_user(&root, "bob").expect("a user");
    let url = cluster.members[0].client_url();
    let from = |address: &str| Client::connect_from(Some(address.parse().expect("an address")), &url);

    let mut clumsy = from("127.0.0.4");
    for n in 0..5 {
        assert_eq!(error(clumsy.authenticate(login("alice", &format!("alcie{n}")))), WRONG);
    }
    clumsy.log_in("alice", "alice").expect("the right password");

    let (began, is_over, guesses) = (Instant::now(), AtomicBool::new(false), AtomicU64::new(0));
    let checked = std::thread::scope(|scope| {
        let flood = (0..10).map(|_| {
            scope.spawn(|| {
                let (client, mut checked, mut refused) = (from("127.0.0.2"), 0, 0);
                while refused == 0 || !is_over.load(Ordering::Relaxed) {
                    let guess = guesses.fetch_add(1, Ordering::Relaxed).to_string();
                    match error(client.authenticate(login("alice", &guess))).as_str() {
                        WRONG => checked += 1,
                        TOO_MANY => refused += 1,
                        other => panic!("{other}"),
                    }
                }
                checked
            })
        });
        let flood: Vec<_> = flood.collect();
        for address in ["127.0.0.3", "127.0.0.4", "127.0.0.5"] {
            let mut alice = from(address);
            alice.log_in("alice", "alice").expect("another address");
            alice.put(put("a", "1")).expect("a put");
        }
        from("127.0.0.2").log_in("bob", "bob").expect("another user");
        is_over.store(true, Ordering::Relaxed);
        flood.into_iter().map(|thread| thread.join().expect("a client")).sum::<u64>()
    });
    assert!((10..=11 + began.elapsed().as_secs() / 10).contains(&checked), "{checked} passwords were checked");
    let refused = from("127.0.0.2").authenticate(login("alice", "alice")).expect_err("the address has to wait");
    assert_eq!((refused.code(), refused.message()), (tonic::Code::ResourceExhausted, TOO_MANY));
}

/// When a member fails, its Go clients log in at another one, all at once.
#[test]
fn a_correct_password_is_hashed_once() {
    let cluster = Cluster::lockstep(1, &["--unsafe-no-fsync", "--bcrypt-cost=12"]);
    let (root, _) = with_alice(&cluster);
    add_user(&root, "bob").expect("a user");
    let url = cluster.members[0].client_url();
    let clients = (2..42_u8).map(|n| Client::connect_from(Some(IpAddr::from([127, 0, 0, n])), &url));
    let clients: Vec<Client> = clients.collect();
    let cpu_s = || crate::util::metrics::Page::of(&url).value("process_cpu_seconds_total");
    let before_s = cpu_s();
    assert_eq!(error(root.authenticate(login("bob", "wrong"))), WRONG);
    let hashed_s = cpu_s();
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(move || client.authenticate(login("bob", "bob")).expect("a login"));
        }
    });
    let hashes = (cpu_s() - hashed_s) / (hashed_s - before_s);
    assert!(hashes < 15.0, "40 logins took the CPU time of {hashes} hashes");
}

#[test]
fn the_gateway_has_the_same_limits() {
    let cluster = super::cluster(Kind::Lockstepd, 1).expect("a member");
    let (_root, alice) = with_alice(&cluster);
    let url = cluster.members[0].client_url();
    let log_in = |body: &str| ask(&url, "POST", "/v3/auth/authenticate", "", body.as_bytes());
    for n in 0..10 {
        assert_eq!(log_in(&format!(r#"{{"name":"alice","password":"guess{n}"}}"#)).status, 400);
    }
    let refused = log_in(r#"{"name":"alice","password":"alice"}"#);
    assert!(refused.status == 429 && refused.body.contains(TOO_MANY), "{refused:?}");
    assert_eq!(error(alice.authenticate(login("alice", "alice"))), TOO_MANY);
    assert_eq!(log_in(r#"{"name":"root","password":"root"}"#).status, 200);
    // Those who have a token need no login.
    alice.put(put("a", "1")).expect("a put");
}

fn basic(password: &str) -> String {
    format!("Authorization: Basic {}\r\n", base64::encode(format!("root:{password}").as_bytes()))
}

/// A member whose users `root` of both APIs have the password `root`.
fn member_with_both_roots(flags: &[&str]) -> Cluster {
    let flags = [flags, &["--enable-v2", "--enable-status-page"]].concat();
    let cluster = Cluster::lockstep(1, &flags);
    with_alice(&cluster);
    for (page, body) in [("users/root", r#"{"user":"root","password":"root"}"#), ("enable", "")] {
        let answer = ask(&cluster.members[0].client_url(), "PUT", &format!("/v2/auth/{page}"), "", body.as_bytes());
        assert!(answer.status < 300, "{answer:?}");
    }
    cluster
}

/// Sends a password of `root` to a URL. Returns whether it was accepted, and the answer.
type Way = fn(&str, &str) -> (bool, String);

fn by_page(url: &str, path: &str, password: &str) -> (bool, String) {
    let answer = ask(url, "GET", path, &basic(password), b"");
    (answer.status == 200, format!("{answer:?}"))
}

fn by_grpc(url: &str, password: &str) -> (bool, String) {
    let refusal = error(Client::connect(url).authenticate(login("root", password)));
    (refusal.is_empty(), refusal)
}

fn by_gateway(url: &str, password: &str) -> (bool, String) {
    let body = format!(r#"{{"name":"root","password":"{password}"}}"#);
    let answer = ask(url, "POST", "/v3/auth/authenticate", "", body.as_bytes());
    (answer.status == 200, format!("{answer:?}"))
}

#[test]
fn repeats_count_once_and_beyond_the_limit_all_passwords_get_the_same_answer() {
    // The kind of the proxy in front of the member, if there is one.
    let ways: [(&str, Way); 6] = [
        ("", |url, password| by_page(url, "/status.json", password)),
        ("", |url, password| by_page(url, "/v2/auth/users", password)),
        ("", by_grpc),
        ("", by_gateway),
        ("grpc-proxy", by_grpc),
        ("gateway", |url, password| by_page(url, "/status.json", password)),
    ];
    for (at, (kind, send)) in ways.into_iter().enumerate() {
        let cluster = member_with_both_roots(&FLAGS);
        let proxy = (!kind.is_empty()).then(|| Proxy::in_front_of(kind, &cluster, &[]));
        let url = proxy.as_ref().map_or_else(|| cluster.members[0].client_url(), |proxy| proxy.port.url());
        let began = Instant::now();
        for _ in 0..15 {
            assert!(!send(&url, "stale").0 && !send(&url, "staler").0 && send(&url, "root").0, "way {at}");
        }
        (0..12).for_each(|n| assert!(!send(&url, &format!("guess{n}")).0, "way {at}"));
        let answers = ["root", "stale", "another"].map(|password| send(&url, password));
        // After 10 s, the next password is checked.
        let is_in_time = began.elapsed() < Duration::from_secs(10);
        assert!(!is_in_time || answers.iter().all(|answer| *answer == answers[2]), "way {at}: {answers:#?}");
    }
}

#[test]
fn a_new_password_voids_what_was_remembered() {
    let cluster = member_with_both_roots(&FLAGS);
    let url = cluster.members[0].client_url();
    let accepted = || ["root", "next"].map(|password| by_page(&url, "/status.json", password).0);
    assert_eq!(accepted(), [true, false]);
    change_password(&super::logged_in(&url, "root"), "root", "next");
    assert_eq!(accepted(), [false, true]);
}

/// The remembered password is accepted in a fraction of the time of a hash. It must not overtake guesses that were sent
/// before it.
#[test]
fn guesses_that_are_under_way_count_before_the_remembered_password() {
    let cluster = member_with_both_roots(&SLOW_HASHES);
    let url = cluster.members[0].client_url();
    assert!(by_page(&url, "/status.json", "root").0);
    let began = Instant::now();
    let guesses = (0..30).map(|n| {
        let mut stream = connect(&url);
        write!(stream, "GET /status.json HTTP/1.1\r\nHost: localhost\r\n{}\r\n", basic(&format!("guess{n}"))).unwrap();
        stream
    });
    let _waiting: Vec<_> = guesses.collect();
    // The member has read the guesses by the time at which it has refused the first one.
    eventually("a guess is refused", || cluster.members[0].log().contains("denied a request"));
    let (is_accepted, answer) = by_page(&url, "/status.json", "root");
    assert!(!is_accepted || began.elapsed() >= Duration::from_secs(10), "{answer}");
}

/// A login in the test of the rules.
#[derive(Clone, Debug)]
struct Attempt {
    /// The time since the previous login.
    pause_ms: u64,
    address: u8,
    user: u8,
    is_wrong: bool,
}

fn attempts() -> impl Strategy<Value = Vec<Attempt>> {
    let pause_ms = prop_oneof![20 => 0..100u64, 5 => 0..3_000u64, 1 => 0..120_000u64];
    let attempt = (pause_ms, 0..6u8, 0..8u8, prop::bool::weighted(0.9));
    let attempt = attempt.prop_map(|(pause_ms, address, user, is_wrong)| Attempt { pause_ms, address, user, is_wrong });
    prop::collection::vec(attempt, 0..700)
}

/// Whether there are never more than `at_once` of these times, and one for each interval, in any period.
fn is_within(times: &[u64], at_once: u64, interval_ms: u64) -> bool {
    let mut later = times.iter().enumerate();
    later.all(|(end, time)| {
        let periods = times[..=end].iter().rev().zip(1..);
        periods.into_iter().all(|(begin, count): (_, u64)| count <= at_once + (time - begin) / interval_ms)
    })
}

/// A wrong password: its time in ms, its address and user, and whether the address had sent one before.
type Failed = (u64, u8, u8, bool);

proptest! {
    #![proptest_config(soak::property(60, 1))]

    #[test]
    fn wrong_passwords_are_limited(attempts in attempts()) {
        const LATELY_MS: u64 = 100_000;
        let (start, mut now_ms, mut limits) = (Instant::now(), 0, LoginLimits::default());
        // The wrong passwords that were checked: time, address, user, and whether the address had failed lately.
        let mut wrong: Vec<(u64, u8, u8, bool)> = Vec::new();
        for Attempt { pause_ms, address, user, is_wrong } in attempts {
            now_ms += pause_ms;
            let (now, ip) = (start + Duration::from_millis(now_ms), IpAddr::from([10, 0, 0, address]));
            let lately = wrong.iter().filter(|failed| failed.0 + LATELY_MS > now_ms);
            let of_address = lately.clone().filter(|failed| failed.1 == address).count();
            let of_user = lately.clone().filter(|failed| (failed.1, failed.2) == (address, user)).count();
            let is_allowed = limits.allow(now, ip, &user.to_string());
            if of_address == 0 || (of_user < 10 && of_address < 50 && lately.count() < 200) {
                prop_assert!(is_allowed, "{address} {user} at {now_ms}: {wrong:?}");
            }
            if is_allowed && is_wrong {
                limits.count(now, ip, &user.to_string());
                // One wrong password is forgotten after 10 s.
                let is_known = wrong.iter().any(|failed| failed.1 == address && failed.0 + 10_000 > now_ms);
                wrong.push((now_ms, address, user, is_known));
            }
        }
        let times = |of: &dyn Fn(&Failed) -> bool| -> Vec<u64> {
            wrong.iter().filter(|failed| of(failed)).map(|failed| failed.0).collect()
        };
        for address in 0..6 {
            prop_assert!(is_within(&times(&|failed| failed.1 == address), 50, 1_000));
            for user in 0..8 {
                prop_assert!(is_within(&times(&|failed| (failed.1, failed.2) == (address, user)), 10, 10_000));
            }
        }
        prop_assert!(is_within(&times(&|failed| failed.3), 200, 200));
    }
}

#[test]
fn the_memory_for_addresses_is_bounded() {
    let (now, mut limits) = (Instant::now(), LoginLimits::default());
    let first = IpAddr::from([10, 0, 0, 0]);
    (0..10).for_each(|_| limits.count(now, first, "alice"));
    for n in 1..MAX_ADDRESSES as u32 + 300 {
        limits.count(now, IpAddr::from((0x0a00_0000 + n).to_be_bytes()), "alice");
    }
    assert_eq!(limits.len(), MAX_ADDRESSES);
    assert!(!limits.allow(now, first, "alice"), "the one with the most failures is remembered");
}

#[test]
fn clients_are_recognised_by_their_address() {
    let cases = [
        ("192.168.1.2:500", "192.168.1.2"),
        ("[::ffff:192.168.1.2]:500", "192.168.1.2"),
        ("[2001:db8:1:2:3:4:5:6]:500", "2001:db8:1:2::"),
        ("unix", "0.0.0.0"),
    ];
    for (remote, address) in cases {
        assert_eq!(address_of(remote).to_string(), address, "{remote}");
    }
}
