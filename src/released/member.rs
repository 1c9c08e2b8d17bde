//! One member as synchronous state machines: consensus, apply, watches and leases. [`boot`] builds them from a disk.

#[doc(inline)]
pub use lockstep_core::member::*;

/// What each log entry does to the store.
pub mod apply {
    #[doc(inline)]
    pub use lockstep_core::member::apply::*;

    /// Alarms and the quota.
    pub mod alarm {
        #[doc(inline)]
        pub use lockstep_core::member::apply::alarm::*;
        use lockstep_core::member::apply::command::Command;
        use lockstep_proto::etcdserverpb::InternalRaftRequest;

        #[doc(hidden)]
        pub fn has_room(quota_bytes: Option<u64>, size_bytes: u64, request: &InternalRaftRequest) -> bool {
            Command::of(request).is_none_or(|command| fits_quota(quota_bytes, size_bytes, command))
        }
    }
}

/// Builds a member from its disk.
pub mod boot {
    #[doc(hidden)]
    pub use lockstep_core::member::boot::check_log_continues as reaches;
    #[doc(inline)]
    pub use lockstep_core::member::boot::*;
}

/// The members of the cluster.
pub mod membership {
    #[doc(inline)]
    pub use lockstep_core::member::membership::*;

    /// The IDs of members, clusters, requests and leases.
    pub mod ids {
        #[doc(hidden)]
        pub use lockstep_core::member::membership::ids::first_request_id as first_request;
        #[doc(inline)]
        pub use lockstep_core::member::membership::ids::*;
    }
}
