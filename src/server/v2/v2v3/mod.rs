//! The v2 API on keys of the v3 store, with `--experimental-enable-v2v3`. The keys and the answers are those of
//! etcd 3.4, so that the data of a cluster can move between the two.
//!
//! ```text
//! layout   which keys of the store hold the nodes of the tree
//! read     nodes, from one view of the store
//! write    changes, as transactions
//! watch    events, from the changes of the store
//! ```
//!
//! Reads and transactions go through the KV service, so they pass the same checks as those of other clients. The index
//! of the tree is the store's revision minus one. The tree in `member/v2/` is not used.

pub mod layout;
mod read;
mod watch;
mod write;

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use lockstep_core::member::v2::{Code, Error, Image};
use lockstep_proto::mvccpb::KeyValue;
use tonic::Status;

use self::layout::Layout;
pub(crate) use self::watch::EventStream;
use crate::api::kv::Kv;
use crate::node::Node;

/// The keys of the v2 API in the v3 store.
pub(crate) struct V3Keys {
    node: Arc<Node>,
    kv: Arc<Kv>,
    layout: Layout,
    started: Instant,
}

impl V3Keys {
    /// All keys begin with `prefix` and a slash.
    pub(crate) fn new(node: Arc<Node>, kv: Arc<Kv>, prefix: &str) -> V3Keys {
        V3Keys { node, kv, layout: Layout::new(prefix), started: Instant::now() }
    }
}

/// The tree's index at a revision of the store.
fn index(revision: i64) -> u64 {
    revision.saturating_sub(1).max(0) as u64
}

/// The state of a node, from its key in the store.
fn image(kv: &KeyValue, is_dir: bool) -> Image {
    Image {
        value: (!is_dir).then(|| Bytes::clone(&kv.value)),
        is_dir,
        modified: index(kv.mod_revision),
        created: index(kv.create_revision),
        ..Image::default()
    }
}

fn refused(status: Status) -> Error {
    Error::new(Code::RaftInternal, status.message(), 0)
}
