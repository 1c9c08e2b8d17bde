//! The node ports and cluster addresses of Services.
//!
//! An API server records in two bitmaps which of these are taken, and repairs the bitmaps only every three minutes. So
//! `undo` sets the bits of a Service that returns. Newer API servers also keep an IPAddress for each address, which
//! they make as soon as they see the Service.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;

use bytes::Bytes;
use lockstep_core::mvcc::folders::ObjectKey;
use lockstep_proto::mvccpb::KeyValue;
use prost::Message;

use super::super::states::{Change, State};
use super::super::{shown, write};
use crate::Failure;
use crate::client::Client;
use crate::commands::snapshot::failed;
use crate::kubernetes::value::{KubernetesObject, StoredValue};

pub(super) const RESOURCE: &[u8] = b"services/specs";
const BITMAPS: [&str; 3] = ["ranges/servicenodeports", "ranges/serviceips", "ranges/secondaryserviceips"];
/// An API server uses no more of a range than this.
const MAX_BITS: u128 = 1 << 20;
const ATTEMPTS: usize = 20;

/// What only one Service can have.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ServiceAllocation {
    NodePort(u64),
    Address(IpAddr),
}

/// The Services that have each port and address, as `NAMESPACE/NAME`.
pub(super) struct AllocationHolders(HashMap<ServiceAllocation, Vec<Bytes>>);

/// The stored form of a bitmap, after its first four bytes.
#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "1")]
    type_meta: Bytes,
    #[prost(message, required, tag = "2")]
    bitmap: RangeAllocation,
}

#[derive(Message)]
struct RangeAllocation {
    #[prost(bytes = "bytes", tag = "1")]
    metadata: Bytes,
    /// Like `30000-32767` or `10.96.0.0/12`.
    #[prost(string, tag = "2")]
    range: String,
    /// A big-endian number.
    #[prost(bytes = "vec", tag = "3")]
    bits: Vec<u8>,
}

impl ServiceAllocation {
    pub(super) fn of(service: &KubernetesObject) -> Vec<ServiceAllocation> {
        let spec = &service.tree()["spec"];
        let list = |name: &str| spec[name].as_array().into_iter().flatten();
        let ports = list("ports").map(|port| &port["nodePort"]).chain([&spec["healthCheckNodePort"]]);
        let ports = ports.filter_map(|port| port.as_u64().filter(|port| *port > 0)).map(ServiceAllocation::NodePort);
        let addresses = list("clusterIPs").chain([&spec["clusterIP"]]);
        ports.chain(addresses.filter_map(|it| it.as_str()?.parse().ok()).map(ServiceAllocation::Address)).collect()
    }

    /// Its position in the bitmap of a range. The first address of a network has none.
    fn bit_in(self, range: &str) -> Option<usize> {
        let number = |address| match address {
            IpAddr::V4(address) => (u128::from(address.to_bits()), 32),
            IpAddr::V6(address) => (address.to_bits(), 128),
        };
        let offset = match self {
            ServiceAllocation::NodePort(port) => {
                let (first, last) = range.split_once('-')?;
                let (first, last) = (first.parse().ok()?, last.parse().ok()?);
                (first..=last).contains(&port).then(|| u128::from(port - first))?
            }
            ServiceAllocation::Address(address) => {
                let (network, length) = range.split_once('/')?;
                let ((address, width), (network, their_width)) = (number(address), number(network.parse().ok()?));
                let host_bits = u32::checked_sub(width, length.parse().ok()?).filter(|_| width == their_width)?;
                address.checked_sub(network).filter(|host| host.unbounded_shr(host_bits) == 0)?.checked_sub(1)?
            }
        };
        (offset < MAX_BITS).then_some(offset as usize)
    }
}

impl fmt::Display for ServiceAllocation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServiceAllocation::NodePort(port) => write!(out, "node port {port}"),
            ServiceAllocation::Address(address) => write!(out, "address {address}"),
        }
    }
}

impl AllocationHolders {
    /// Reads those Services of a registry for which `counts` is true.
    pub(super) fn read(
        state: &State<'_>,
        registry: &[u8],
        counts: &dyn Fn(&[u8], &KubernetesObject) -> bool,
    ) -> Result<AllocationHolders, Failure> {
        let prefix = [registry, RESOURCE, b"/"].concat();
        let mut holders = HashMap::<_, Vec<Bytes>>::new();
        state.for_each_value(&prefix, &mut |KeyValue { key, value, .. }| {
            if let Some(service) = StoredValue::of(&value, true).object().filter(|service| counts(&key, service)) {
                let name = Bytes::copy_from_slice(&key[prefix.len()..]);
                ServiceAllocation::of(service)
                    .into_iter()
                    .for_each(|one| holders.entry(one).or_default().push(name.clone()));
            }
            true
        })?;
        Ok(AllocationHolders(holders))
    }

    /// Names a port or an address of this Service that another one has.
    pub(super) fn conflict(&self, key: ObjectKey<'_>, service: &KubernetesObject) -> Option<String> {
        let name = [key.namespace.unwrap_or_default(), b"/", key.name].concat();
        ServiceAllocation::of(service).into_iter().find_map(|wanted| {
            let holder = self.0.get(&wanted)?.iter().find(|holder| **holder != name)?;
            Some(format!("the Service {} has its {wanted} now", shown(holder)))
        })
    }
}

/// Marks ports and addresses as taken. A bitmap that is encrypted is left to the API server's repair.
pub(super) fn reserve(client: &Client, registry: &[u8], allocations: &[ServiceAllocation]) -> Result<(), Failure> {
    'bitmaps: for key in BITMAPS.map(|name| Bytes::from([registry, name.as_bytes()].concat())) {
        for _ in 0..ATTEMPTS {
            let Some(kv) = State::Cluster(client, 0).get_one(&key)? else {
                continue 'bitmaps;
            };
            let Some(value) = with_bits(&kv.value, allocations) else { continue 'bitmaps };
            let mod_revision = kv.mod_revision;
            let change =
                Change { key: key.clone(), old: Some(KeyValue { value, ..kv }), mod_revision, ..Change::default() };
            if write::write_alone(client, &change)? {
                continue 'bitmaps;
            }
        }
        return Err(failed(format!("{} keeps changing. Create no Service for three minutes", shown(&key))));
    }
    Ok(())
}

/// `None` if no bit is missing.
fn with_bits(stored: &[u8], allocations: &[ServiceAllocation]) -> Option<Bytes> {
    let (magic, rest) = stored.split_at_checked(4).filter(|(magic, _)| magic == b"k8s\0")?;
    let mut envelope = Envelope::decode(rest).ok()?;
    let RangeAllocation { range, bits, .. } = &mut envelope.bitmap;
    let before = bits.clone();
    bits.reverse();
    for bit in allocations.iter().filter_map(|allocation| allocation.bit_in(range)) {
        bits.resize(bits.len().max(bit / 8 + 1), 0);
        bits[bit / 8] |= 1 << (bit % 8);
    }
    bits.reverse();
    (*bits != before).then(|| [magic, &envelope.encode_to_vec()].concat().into())
}
