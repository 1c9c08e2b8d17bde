//! What is known about the members of a cluster, whether they run, wait for a repair, or are stopped.

use std::collections::BTreeSet;

use lockstep_host::text::time;

use super::data::Data;
pub(super) use crate::survey::member::{ARCHIVE_URL, Member, label};
use crate::survey::status::NEEDS_ROOT;
use crate::survey::{Silence, Survey, host};

#[derive(Default)]
pub(super) struct Cluster {
    /// Those that have answered. The members at the given endpoints come first.
    pub members: Vec<Member>,
    /// The endpoints that have not answered, each with its error.
    pub silent: Vec<(String, String)>,
    /// The endpoints that the user has named.
    pub given: Vec<String>,
    pub data: Data,
}

impl Cluster {
    pub(super) fn of(Survey { members, silent, .. }: Survey, given: Vec<String>) -> Cluster {
        Cluster { members, silent, given, data: Data::default() }
    }

    /// An endpoint at which a server runs that does not admit this client, and its error.
    pub(super) fn refusal(&self) -> Option<&(String, String)> {
        let is_of_tls = |why| matches!(Silence::of(why), Silence::OtherTls | Silence::OwnCertificateExpired);
        self.silent.iter().find(|(_, why)| why.contains(NEEDS_ROOT) || is_of_tls(why))
    }

    /// The endpoints at which a server runs with an expired certificate.
    pub(super) fn expired(&self) -> impl Iterator<Item = &(String, String)> {
        self.silent.iter().filter(|(_, why)| Silence::of(why) == Silence::CertificateExpired)
    }
}

pub(super) fn distinct<'a>(urls: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut seen = BTreeSet::from([""]);
    urls.filter(|url| seen.insert(host(url))).cloned().collect()
}

pub(super) fn utc(unix_s: u64) -> String {
    time::show(unix_s.saturating_mul(1_000)).replace(".000Z", "Z")
}
