//! How often each kind of request succeeded and failed at this member, for `/v2/stats/store`.

/// Successes and failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub success: u64,
    pub fail: u64,
}

impl Tally {
    pub fn add(&mut self, is_success: bool) {
        match is_success {
            true => self.success += 1,
            false => self.fail += 1,
        }
    }
}

/// Counted since the process started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub gets: Tally,
    pub sets: Tally,
    pub deletes: Tally,
    pub updates: Tally,
    pub creates: Tally,
    pub swaps: Tally,
    pub compared_deletes: Tally,
    pub expired: u64,
    /// The watchers that there are now.
    pub watchers: u64,
    /// All requests to watch.
    pub watches: u64,
}
