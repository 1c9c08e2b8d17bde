//! Limits wrong passwords, so that nobody can try many of them, or keep a member busy with hashing them:
//!
//! | wrong passwords | at once | after that |
//! | --- | ---: | --- |
//! | from an address, for the same user | 10 | one every 10 s |
//! | from an address, for all users | 50 | one a second |
//! | from all addresses | 200 | five a second |
//!
//! While a limit is reached, logins are refused before their password is checked, also those with the right one. No
//! limit holds for a user at all addresses: otherwise anybody could lock out others. For the same reason, the last
//! limit holds only for addresses that have sent a wrong password lately.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

const OF_USER: Limit = Limit { at_once: 10, interval: Duration::from_secs(10) };
const OF_ADDRESS: Limit = Limit { at_once: 50, interval: Duration::from_secs(1) };
const OF_ALL: Limit = Limit { at_once: 200, interval: Duration::from_millis(200) };

/// Wrong passwords of at most this many addresses are remembered.
pub const MAX_ADDRESSES: usize = 10_000;

struct Limit {
    at_once: u32,
    interval: Duration,
}

/// The time at which all wrong passwords so far are forgotten. Each of them moves it by the interval of its limit.
type Forgotten = Option<Instant>;

/// The wrong passwords that count at the moment.
#[derive(Default)]
pub struct LoginLimits {
    addresses: BTreeMap<IpAddr, Address>,
    all: Forgotten,
}

#[derive(Default)]
struct Address {
    all: Forgotten,
    users: BTreeMap<String, Forgotten>,
}

impl LoginLimits {
    /// Whether the next password from this address for this user may be checked.
    pub fn allow(&self, now: Instant, address: IpAddr, user: &str) -> bool {
        let Some(known) = self.addresses.get(&address).filter(|known| known.forgotten() > Some(now)) else {
            return true;
        };
        let of_user = known.users.get(user).copied().flatten();
        OF_USER.allows(of_user, now) && OF_ADDRESS.allows(known.all, now) && OF_ALL.allows(self.all, now)
    }

    /// Counts a wrong password.
    pub fn count(&mut self, now: Instant, address: IpAddr, user: &str) {
        if self.addresses.len() >= MAX_ADDRESSES && !self.addresses.contains_key(&address) {
            self.make_space(now);
        }
        let known = self.addresses.entry(address).or_default();
        known.users.retain(|_, forgotten| *forgotten > Some(now));
        OF_USER.count(known.users.entry(user.to_owned()).or_default(), now);
        OF_ADDRESS.count(&mut known.all, now);
        OF_ALL.count(&mut self.all, now);
    }

    /// The number of addresses in memory.
    pub fn len(&self) -> usize {
        self.addresses.len()
    }

    pub fn is_empty(&self) -> bool {
        self.addresses.is_empty()
    }

    fn make_space(&mut self, now: Instant) {
        self.addresses.retain(|_, known| known.forgotten() > Some(now));
        if self.addresses.len() >= MAX_ADDRESSES {
            let next = self.addresses.iter().min_by_key(|(_, known)| known.forgotten()).map(|(address, _)| *address);
            next.and_then(|next| self.addresses.remove(&next));
        }
    }
}

impl Address {
    fn forgotten(&self) -> Forgotten {
        self.users.values().copied().max().flatten().max(self.all)
    }
}

impl Limit {
    fn allows(&self, forgotten: Forgotten, now: Instant) -> bool {
        forgotten.is_none_or(|forgotten| forgotten.saturating_duration_since(now) <= self.interval * (self.at_once - 1))
    }

    /// Beyond the limit, wrong passwords do not add up. So the limit ends soon after a flood.
    fn count(&self, forgotten: &mut Forgotten, now: Instant) {
        let next = forgotten.map_or(now, |forgotten| forgotten.max(now)) + self.interval;
        *forgotten = Some(next.min(now + self.interval * self.at_once));
    }
}

/// The address that counts for a client with this `host:port`. A network of IPv6 is one address, since each of its
/// hosts can use all of them. Clients of a Unix socket have the same address.
pub fn address_of(remote: &str) -> IpAddr {
    match remote.parse().map(|remote: SocketAddr| remote.ip().to_canonical()) {
        Ok(IpAddr::V6(address)) => IpAddr::V6((u128::from(address) & (!0 << 64)).into()),
        Ok(address) => address,
        Err(_) => Ipv4Addr::UNSPECIFIED.into(),
    }
}
