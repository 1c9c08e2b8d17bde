//! Computes member ids and cluster ids as etcd does, and the ids of requests.
//!
//! All peers and tools must compute the same ids for a bootstrapped cluster, so these ids depend only on the peer
//! URLs and the token. As in etcd, the id of a member that is *added* later also depends on the time. Nothing here
//! reads a clock: the member that proposes the `ConfChange` passes the time, and the others take the id from the
//! `ConfChange`.

use prost::Message;
use sha1::{Digest, Sha1};

/// The number of low bits in a request id that name its lane. Each thread that makes ids has a lane and a count of its
/// own, and the reply finds the thread by the lane.
const LANE_BITS: u32 = 6;
pub const LANES: usize = 1 << LANE_BITS;

/// An `InternalRaftRequest` of which only the request id is decoded.
#[derive(Clone, PartialEq, Message)]
struct OnlyHeader {
    #[prost(message, optional, tag = "100")]
    header: Option<OnlyId>,
}

#[derive(Clone, PartialEq, Message)]
struct OnlyId {
    #[prost(uint64, tag = "1")]
    id: u64,
}

/// The id of a member with these peer URLs in a cluster bootstrapped with `token`: the first eight bytes, big-endian,
/// of SHA-1 over the sorted URLs and the token.
pub fn member_id(peer_urls: &[String], token: &str) -> u64 {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url);
    }
    hash.update(token);
    first_eight(hash)
}

/// The id of a member that is added to a running cluster. It is computed as [`member_id`], with the time in seconds
/// instead of the token. So a member that is removed, and added again with the same URLs, gets a new id.
pub(crate) fn added_member_id(peer_urls: &[String], unix_seconds: u64) -> u64 {
    member_id(peer_urls, &unix_seconds.to_string())
}

/// The id of the cluster that these members bootstrap: the first eight bytes, big-endian, of SHA-1 over the sorted
/// member ids, each as eight big-endian bytes.
pub fn cluster_id(member_ids: &[u64]) -> u64 {
    let mut ids = member_ids.to_vec();
    ids.sort_unstable();
    let mut hash = Sha1::new();
    for id in ids {
        hash.update(id.to_be_bytes());
    }
    first_eight(hash)
}

/// The base of the request ids that a member uses after the boot with this epoch. The process adds its
/// [`Nonce`](crate::member::nonce::Nonce), and counts up from there.
///
/// Every member applies every request, and uses only the request id to find the client that waits for the answer.
/// So requests of two members, or of two boots of a member, must not have the same id. The hash places the first
/// ids far apart. If an id were composed of some bits of the member id and some bits of the epoch, two members with
/// the same bits would use the same ids, and their clients would receive each other's answers.
pub fn first_request_id(member_id: u64, epoch: u64) -> u64 {
    let mut hash = Sha1::new();
    hash.update(member_id.to_be_bytes());
    hash.update(epoch.to_be_bytes());
    first_eight(hash)
}

/// The id of a request, after `count` earlier ones in this lane. `first` is different for each process, see
/// [`Nonce::first_request_id`](crate::member::nonce::Nonce::first_request_id).
pub fn request_id(first: u64, lane: u64, count: u64) -> u64 {
    (first.wrapping_add(count) << LANE_BITS) | lane
}

/// The id of the request in the data of a log entry. The rest of the request is skipped.
pub fn of_request(data: &[u8]) -> Option<u64> {
    Some(OnlyHeader::decode(data).ok()?.header?.id).filter(|id| *id != 0)
}

/// The lane in which this request id was made.
pub fn lane_of(request_id: u64) -> usize {
    (request_id & (LANES as u64 - 1)) as usize
}

/// The id of a lease whose client leaves the choice to the server, made from an unused request id.
pub fn lease_id(request_id: u64) -> i64 {
    (request_id & i64::MAX as u64) as i64
}

pub(super) fn first_eight(hash: Sha1) -> u64 {
    let digest: [u8; 20] = hash.finalize().into();
    let mut first = [0; 8];
    first.copy_from_slice(&digest[..8]);
    u64::from_be_bytes(first)
}
