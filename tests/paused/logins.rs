//! The rates of wrong passwords. The limits take the time as an argument, like the rates of tenants in
//! `tests/core/fairness.rs`.

use std::net::IpAddr;
use std::time::Instant;

use lockstep_server::auth::login_limits::LoginLimits;

use crate::util::clock::ms;

#[test]
fn a_burst_of_wrong_passwords_is_followed_by_a_steady_rate() {
    // The addresses and the users that take turns, the size of the burst, and the time between later checks.
    for (addresses, users, burst, interval_ms) in [(1, 1, 10, 10_000), (1, 97, 50, 1_000), (20, 97, 200, 200)] {
        let (start, mut limits) = (Instant::now(), LoginLimits::default());
        let mut checked = Vec::new();
        for (nth, time_ms) in std::iter::repeat_n(0, 1_000).chain(1..=3 * interval_ms).enumerate() {
            let (address, user) = (IpAddr::from([192, 0, 2, (nth % addresses) as u8]), (nth % users).to_string());
            if limits.allow(start + ms(time_ms), address, &user) {
                limits.count(start + ms(time_ms), address, &user);
                checked.push(time_ms);
            }
        }
        assert_eq!(checked, [vec![0; burst], vec![interval_ms, 2 * interval_ms, 3 * interval_ms]].concat());
        assert!(limits.allow(start + ms(3 * interval_ms), IpAddr::from([192, 0, 2, 255]), "0"), "another address");
    }
}
