//! etcd's message types and gRPC services. `make proto` generates them from `proto/protos`, and the generated files
//! are checked in.
//!
//! The `.proto` files are not copies of etcd's files. They share only the names and the field numbers, which are
//! facts of etcd's interface. Without the feature `grpc`, this crate contains only the messages, and depends on no
//! asynchronous library.

#![allow(clippy::all, missing_docs)]

pub mod method;
pub mod schema;

pub mod mvccpb {
    include!("generated/mvccpb.rs");
}
pub mod authpb {
    include!("generated/authpb.rs");
}
pub mod raftpb {
    include!("generated/raftpb.rs");
}
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}
pub mod leasepb {
    include!("generated/leasepb.rs");
}
pub mod locksteppb {
    include!("generated/locksteppb.rs");
}
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}
pub mod health {
    include!("generated/grpc.health.v1.rs");
}

/// The error of a call.
#[cfg(feature = "grpc")]
pub use tonic::Status;
