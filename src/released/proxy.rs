//! etcd's proxies.

pub use lockstep_proxy::main;

#[doc(hidden)]
pub mod grpc {
    pub use lockstep_proxy::grpc::run;

    pub mod caller {
        pub use lockstep_proxy::grpc::caller::{Caller, Rights};
    }

    pub mod flags {
        pub use lockstep_proxy::grpc::flags::{FLAGS, check, duration, listener};
    }

    pub mod kv {
        pub use lockstep_proxy::grpc::kv::Kv;

        pub mod cache {
            pub use lockstep_proxy::grpc::kv::cache::{Cache, LIFETIME};
        }

        pub mod leasing {
            pub use lockstep_proxy::grpc::kv::leasing::Leasing;
        }

        pub mod session {
            pub use lockstep_proxy::grpc::kv::session::keep;
        }

        pub mod store {
            pub use lockstep_proxy::grpc::kv::store::{Store, only_reads, revision};
        }
    }

    pub mod namespace {
        pub use lockstep_proxy::grpc::namespace::Namespace;
    }

    pub mod watch {
        pub use lockstep_proxy::grpc::watch::{WatchCodec, WatchStream, Watches};

        pub mod hub {
            pub use lockstep_proxy::grpc::watch::hub::{Command, Hub, start};
        }

        pub mod merger {
            pub use lockstep_proxy::grpc::watch::merger::{Merger, StreamId, refusal};
        }

        pub mod outbox {
            pub use lockstep_proxy::grpc::watch::outbox::{Frame, Outbox, Shared, Taken};
        }
    }
}

/// `--proxy`: a server that joins no cluster, and sends requests of the v2 API to members.
pub mod v2 {
    pub use lockstep_proxy::v2::run;
}
