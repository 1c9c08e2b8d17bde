//! Translates entries of etcd's log into entries of Lockstep's log.
//!
//! Members of etcd up to 3.5 publish their attributes and the cluster version through requests of the v2 API. These
//! requests are translated into the v3 requests that later releases write instead.
//!
//! These members keep the membership in the same tree as the keys of the v2 API. So a change of the membership raises
//! the index that the next key gets. [`EtcdEntry::v2_steps`] says by how much, and an import records it in the entry.
//!
//! The translation depends on the entry alone, so all members translate the same entry in the same way.

use bytes::Bytes;
use lockstep_proto::etcdserverpb::{
    Attributes, ClusterMemberAttrSetRequest, ClusterVersionSetRequest, InternalRaftRequest, RequestHeader, V2Request,
};
use lockstep_proto::raftpb::{ConfChange, ConfChangeType, Entry, EntryType};
use prost::Message;
use serde::Deserialize;

use super::nested;

/// The meaning of an entry in etcd's log.
#[derive(Clone, Debug, PartialEq)]
pub enum EtcdEntry {
    /// The empty entry that a new leader appends first, or a request that changes nothing.
    Nothing,
    Request(Box<InternalRaftRequest>),
    /// The bytes of a request whose txn is [`nested`] too deeply for [`EtcdEntry::Request`].
    Nested(Bytes),
    /// Changes keys, users or roles of the v2 API, or removes the keys whose TTL is over.
    V2(Box<V2Request>),
    ConfChange(ConfChange),
}

impl EtcdEntry {
    /// Classifies an entry. The error says why the entry is invalid.
    pub fn of(entry: &Entry) -> Result<EtcdEntry, String> {
        let data = entry.data.as_deref().unwrap_or_default();
        match entry.r#type() {
            EntryType::EntryNormal if data.is_empty() => Ok(EtcdEntry::Nothing),
            EntryType::EntryNormal => request(data),
            EntryType::EntryConfChange => {
                let change = ConfChange::decode(data).map_err(|e| format!("not a membership change: {e}"))?;
                Ok(EtcdEntry::ConfChange(change))
            }
            EntryType::EntryConfChangeV2 => Err("a joint membership change, which etcd never writes".into()),
        }
    }

    /// Whether the entry changes the members, their attributes, or the cluster version.
    pub fn is_of_the_membership(&self) -> bool {
        match self {
            EtcdEntry::ConfChange(_) => true,
            EtcdEntry::Request(r) => r.cluster_version_set.is_some() || r.cluster_member_attr_set.is_some(),
            _ => false,
        }
    }

    /// By how much the entry raises the index of the v2 API if it changes the membership.
    pub fn v2_steps(&self) -> u64 {
        match self {
            // etcd deletes the member, and records its id.
            EtcdEntry::ConfChange(change) if change.r#type() == ConfChangeType::ConfChangeRemoveNode => 2,
            _ => u64::from(self.is_of_the_membership()),
        }
    }

    /// The data that this entry has in Lockstep's log. It is empty for `Nothing`.
    pub fn data(&self) -> Vec<u8> {
        match self {
            EtcdEntry::Request(request) => request.encode_to_vec(),
            EtcdEntry::V2(v2) => InternalRaftRequest { v2: Some(v2.clone()), ..Default::default() }.encode_to_vec(),
            EtcdEntry::ConfChange(change) => change.encode_to_vec(),
            EtcdEntry::Nested(data) => data.to_vec(),
            EtcdEntry::Nothing => Vec::new(),
        }
    }
}

/// A field that an import adds to the request or membership change in an entry. Decoders that do not know it skip it.
#[derive(Clone, PartialEq, Message)]
struct Counted {
    #[prost(uint64, tag = "20001")]
    v2_steps: u64,
}

/// Records [`EtcdEntry::v2_steps`] in the data of an entry.
pub fn add_v2_steps(data: &mut Vec<u8>, v2_steps: u64) {
    Counted { v2_steps }.encode(data).expect("a vector grows");
}

/// The number that [`add_v2_steps`] has recorded; 0 if there is none.
pub fn v2_steps(data: &[u8]) -> u64 {
    Counted::decode(data).map_or(0, |counted| counted.v2_steps)
}

/// The path below which etcd up to 3.5 keeps the members and the cluster version.
const CLUSTER: &[u8] = b"/0/";

/// Whether a request of the v2 API publishes a member's attributes or the cluster version.
pub(crate) fn describes_the_cluster(v2: &V2Request) -> bool {
    v2.method == "PUT" && v2.path.starts_with(CLUSTER)
}

/// An `InternalRaftRequest` of which only the v2 request is decoded.
#[derive(Clone, PartialEq, Message)]
struct MayHoldV2 {
    #[prost(message, optional, tag = "2")]
    v2: Option<V2Request>,
}

/// The fields of an `InternalRaftRequest` that change the membership or the v2 API.
#[derive(Clone, PartialEq, Message)]
struct BesideKeys {
    #[prost(message, optional, tag = "2")]
    v2: Option<V2Request>,
    #[prost(message, optional, tag = "1300")]
    cluster_version_set: Option<ClusterVersionSetRequest>,
    #[prost(message, optional, tag = "1301")]
    cluster_member_attr_set: Option<ClusterMemberAttrSetRequest>,
}

/// Whether an entry certainly changes neither the membership nor the v2 API. For large requests this is much faster
/// than [`EtcdEntry::of`], because the other fields are skipped.
pub fn is_about_keys(entry: &Entry) -> bool {
    // A request of the v2 API without the outer message has its method in the field of `v2`.
    let fields = BesideKeys::decode(entry.data.as_deref().unwrap_or_default());
    entry.r#type() == EntryType::EntryNormal && fields.is_ok_and(|fields| fields == BesideKeys::default())
}

#[derive(Deserialize)]
#[serde(default)]
#[derive(Default)]
struct AttributesJson {
    name: String,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
}

fn request(data: &[u8]) -> Result<EtcdEntry, String> {
    // As in etcd, the data is first decoded as a v3 request, and as a v2 request only if that fails.
    if let Ok(outer) = MayHoldV2::decode(data) {
        if let Ok(request) = InternalRaftRequest::decode(data) {
            return match outer.v2 {
                Some(v2) => meaning_of_v2(v2),
                None => Ok(EtcdEntry::Request(Box::new(request))),
            };
        }
        if nested::with(data, drop).is_some() {
            return Ok(EtcdEntry::Nested(Bytes::copy_from_slice(data)));
        }
    }
    match V2Request::decode(data) {
        Ok(v2) if v2.method.is_empty() => Err("neither a v3 nor a v2 request".into()),
        Ok(v2) => meaning_of_v2(v2),
        Err(error) => Err(format!("not a request: {error}")),
    }
}

fn meaning_of_v2(v2: V2Request) -> Result<EtcdEntry, String> {
    if v2.method == "QGET" {
        return Ok(EtcdEntry::Nothing);
    }
    let request = if describes_the_cluster(&v2) { about_the_cluster(&v2)? } else { None };
    Ok(match request {
        Some(request) => EtcdEntry::Request(Box::new(request)),
        None => EtcdEntry::V2(Box::new(v2)),
    })
}

fn about_the_cluster(v2: &V2Request) -> Result<Option<InternalRaftRequest>, String> {
    // An etcd that receives a request without a header stops.
    let header = Some(RequestHeader { id: v2.id, ..Default::default() });
    let (path, val) = (String::from_utf8_lossy(&v2.path), String::from_utf8_lossy(&v2.val));
    if path == "/0/version" {
        let cluster_version_set = Some(ClusterVersionSetRequest { ver: val.into_owned() });
        return Ok(Some(InternalRaftRequest { header, cluster_version_set, ..Default::default() }));
    }
    let member = path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes"));
    let Some(member_id) = member.and_then(|id| u64::from_str_radix(id, 16).ok()) else { return Ok(None) };
    let json: AttributesJson =
        serde_json::from_str(&val).map_err(|e| format!("a member's attributes are not valid JSON: {e}"))?;
    let attributes = Attributes { name: json.name, client_urls: json.client_urls.unwrap_or_default() };
    let set = ClusterMemberAttrSetRequest { member_id, member_attributes: Some(attributes) };
    Ok(Some(InternalRaftRequest { header, cluster_member_attr_set: Some(set), ..Default::default() }))
}
