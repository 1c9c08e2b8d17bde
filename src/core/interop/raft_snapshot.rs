//! etcd's `.snap` files: the index and term of a raft snapshot, and the v2 store at that index.
//!
//! ```text
//! uint32 1 crc     CRC-32C of the data
//! bytes  2 data    a marshalled raftpb.Snapshot; its data is the v2 store as JSON
//! ```
//!
//! Members of etcd up to 3.5 read the membership from the v2 store. etcd 3.6 still writes the v2 store, for older
//! releases. Later releases may write no v2 store; the snapshot's data is then empty.

use bytes::Bytes;
use lockstep_proto::raftpb;
use prost::Message;

use super::v2_store::V2Store;

/// The maximum size of a `.snap` file, which is read into memory. No protobuf message may be larger.
pub const MAX_BYTES: u64 = 2 << 30;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the file is damaged: {0}")]
    Damaged(String),
    #[error("the v2 store in the snapshot is invalid: {0}")]
    V2(String),
}

/// The contents of a `.snap` file.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RaftSnapshot {
    pub index: u64,
    pub term: u64,
    pub conf_state: raftpb::ConfState,
    pub v2: Option<V2Store>,
}

impl RaftSnapshot {
    /// The name of the file in etcd's directory.
    pub fn file_name(&self) -> String {
        format!("{:016x}-{:016x}.snap", self.term, self.index)
    }

    /// Writes the file that [`RaftSnapshot::read`] reads. Fails if the v2 store is invalid.
    pub fn write(&self) -> Result<Vec<u8>, Error> {
        let v2 = self.v2.as_ref().map(V2Store::write).transpose().map_err(Error::V2)?;
        let (index, term, conf_state) = (Some(self.index), Some(self.term), Some(self.conf_state.clone()));
        let metadata = Some(raftpb::SnapshotMetadata { conf_state, index, term });
        let data = raftpb::Snapshot { data: v2.map(Bytes::from), metadata }.encode_to_vec();
        Ok(Outer { crc: crc32c::crc32c(&data), data: Some(data.into()) }.encode_to_vec())
    }

    pub fn read(file: Bytes) -> Result<RaftSnapshot, Error> {
        let damaged = |what: String| Error::Damaged(what);
        let outer = Outer::decode(file).map_err(|e| damaged(e.to_string()))?;
        let data = outer.data.unwrap_or_default();
        if data.is_empty() || crc32c::crc32c(&data) != outer.crc {
            return Err(damaged("its checksum is wrong".to_owned()));
        }
        let snapshot = raftpb::Snapshot::decode(data).map_err(|e| damaged(e.to_string()))?;
        let metadata = snapshot.metadata.unwrap_or_default();
        let v2 = match snapshot.data.unwrap_or_default() {
            data if data.is_empty() => None,
            data => Some(V2Store::read(&data).map_err(Error::V2)?),
        };
        let (index, term) = (metadata.index(), metadata.term());
        Ok(RaftSnapshot { index, term, conf_state: metadata.conf_state.unwrap_or_default(), v2 })
    }
}

#[derive(Clone, PartialEq, Message)]
struct Outer {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "bytes", optional, tag = "2")]
    data: Option<Bytes>,
}
