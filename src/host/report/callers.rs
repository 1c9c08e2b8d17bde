//! Who causes the load, and what takes the space.

use serde::{Deserialize, Serialize};

use crate::golang::human_bytes;

pub const MEASURES: usize = 7;

/// Names are escaped as in a string of Go.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CallersReport {
    pub covered_ms: u64,
    pub users: Vec<LoadReport>,
    pub addresses: Vec<LoadReport>,
    pub prefixes: Vec<LoadReport>,
    pub largest: Vec<SizeReport>,
    /// The fullest, and then those with the most refusals.
    pub tenants: Vec<TenantReport>,
    /// One for each connection, those with the most unread bytes first.
    pub slow_watchers: Vec<SlowWatcher>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowWatcher {
    pub user: String,
    /// With the port.
    pub address: String,
    /// Those that are behind.
    pub watches: u64,
    pub unread_bytes: u64,
    pub behind_ms: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LoadReport {
    pub name: String,
    pub resource: Option<String>,
    #[serde(flatten)]
    pub load: Load,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SizeReport {
    pub name: String,
    pub resource: Option<String>,
    pub keys: u64,
    pub bytes: u64,
    pub history_revisions: u64,
    pub history_bytes: u64,
    pub total_bytes: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TenantReport {
    pub name: String,
    pub keys: u64,
    pub max_keys: u64,
    pub bytes: u64,
    pub max_bytes: u64,
    pub watches: u64,
    pub refused: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Load {
    pub requests: u64,
    pub bytes: u64,
    pub time_us: u64,
    pub watch_events: u64,
    /// The keys and values of puts, in both branches of a txn.
    pub written_bytes: u64,
    /// These two are of the present, and not of five minutes. Prefixes have none.
    pub watches: u64,
    pub unread_bytes: u64,
}

impl Load {
    #[inline]
    pub fn add(&mut self, more: Load) {
        self.requests = self.requests.saturating_add(more.requests);
        self.bytes = self.bytes.saturating_add(more.bytes);
        self.time_us = self.time_us.saturating_add(more.time_us);
        self.watch_events = self.watch_events.saturating_add(more.watch_events);
        self.written_bytes = self.written_bytes.saturating_add(more.written_bytes);
        self.watches = self.watches.saturating_add(more.watches);
        self.unread_bytes = self.unread_bytes.saturating_add(more.unread_bytes);
    }

    /// The columns of a table of callers. `ms` shows the time.
    pub fn cells(&self, ms: fn(f64) -> String) -> [String; MEASURES] {
        let [requests, events, watches] = [self.requests, self.watch_events, self.watches].map(|it| it.to_string());
        let [bytes, written, unread] = [self.bytes, self.written_bytes, self.unread_bytes].map(human_bytes);
        [requests, bytes, written, ms(self.time_us as f64 / 1e3), events, watches, unread]
    }

    pub fn measures(&self) -> [u64; MEASURES] {
        [
            self.time_us,
            self.bytes,
            self.requests,
            self.watch_events,
            self.written_bytes,
            self.watches,
            self.unread_bytes,
        ]
    }
}
