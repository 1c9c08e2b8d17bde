//! Items of earlier releases that the inner crates no longer have. No code of Lockstep itself uses them.

#[cfg(feature = "server")]
pub mod authority;
#[cfg(feature = "ctl")]
pub(super) mod ctl;

use lockstep_core::member::apply::alarm::fits_quota;
use lockstep_core::member::apply::command::Command;
use lockstep_proto::etcdserverpb::InternalRaftRequest;

pub fn has_room(quota_bytes: Option<u64>, size_bytes: u64, request: &InternalRaftRequest) -> bool {
    Command::of(request).is_none_or(|command| fits_quota(quota_bytes, size_bytes, command))
}

#[cfg(feature = "server")]
pub fn errno_text(error: &std::io::Error) -> String {
    lockstep_host::os::errno_text(error)
}
