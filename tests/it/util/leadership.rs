//! Lets a test repeat a request that an election has failed, and no other.

use std::fmt::Debug;

use super::metrics::Page;
use super::wait::eventually;

/// What a member knew about its leader before a request.
pub struct Leadership {
    url: String,
    changes: Option<u64>,
}

impl Leadership {
    pub fn at(url: &str) -> Leadership {
        Leadership { url: url.to_owned(), changes: leader_changes(url) }
    }

    /// Returns the result of a request to the member. Panics if the request has failed under a stable leader.
    #[track_caller]
    pub fn check<T, E: Debug>(self, result: Result<T, E>) -> Result<T, E> {
        if let Err(error) = &result {
            let is_stable = self.changes.is_some() && self.changes == leader_changes(&self.url);
            // An error about the leader may arrive before the metrics change.
            let error = format!("{error:?}");
            assert!(!is_stable || error.to_lowercase().contains("leader"), "failed without an election: {error}");
        }
        result
    }
}

/// Sends a request to the member whose metrics are at `url`, and repeats it only if an election has failed it.
#[track_caller]
pub fn across_elections<T, E: Debug>(url: &str, mut request: impl FnMut() -> Result<T, E>) -> T {
    eventually("a request succeeds between elections", || {
        let before = Leadership::at(url);
        before.check(request())
    })
}

/// `None` while the member has no leader.
fn leader_changes(url: &str) -> Option<u64> {
    let page = Page::of(url);
    (page.value("etcd_server_has_leader") == 1.0).then(|| page.value("etcd_server_leader_changes_seen_total") as u64)
}
