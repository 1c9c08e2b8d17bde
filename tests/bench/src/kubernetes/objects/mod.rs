//! Keys and values in the shapes that users store, drawn from a seed. They resemble real ones in their size, and in
//! what they have in common, which decides how they compress. `docs/measurements.md` compares them with those of a real
//! API server.
//!
//! ```text
//! draft     random names, and the template that a shape makes of them
//! encoding  Kubernetes' protobuf, and its managedFields
//! pods      pods, and their events
//! nodes     nodes, and their leases
//! custom    custom resources, and their definitions
//! others    Helm releases, routes of APISIX, and encrypted values
//! ```
//!
//! An object is a copy of a template, with new IDs and times. So a client spends little CPU time on it.

mod custom;
mod draft;
mod encoding;
mod nodes;
mod others;
mod pods;

use self::draft::{ObjectDraft, ObjectTemplate};
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// Pods of one deployment share their template, and have a namespace of their own.
pub const DEPLOYMENTS: usize = 200;
/// For shapes whose objects share no spec. Together, so many are far longer than a compressor's dictionary.
const UNRELATED: usize = 2_000;
/// A value ends with the time at which its write was due, in this many hexadecimal digits.
const STAMP_BYTES: usize = 12;

pub const PODS: ObjectShape = ObjectShape { prefix: "/registry/pods/", templates: DEPLOYMENTS, draw: pods::pod };
pub const ENCRYPTED_PODS: ObjectShape = ObjectShape { draw: others::encrypted_pod, ..PODS };
const EVENTS: ObjectShape = ObjectShape { prefix: "/registry/events/", templates: DEPLOYMENTS, draw: pods::event };
pub const NODES: ObjectShape = ObjectShape { prefix: "/registry/minions/", templates: UNRELATED, draw: nodes::node };
const LEASES: ObjectShape = ObjectShape { prefix: "/registry/leases/", templates: 1, draw: nodes::lease };
pub const CUSTOM_RESOURCES: ObjectShape =
    ObjectShape { prefix: "/registry/monitoring.coreos.com/", templates: UNRELATED, draw: custom::resource };
pub const DEFINITIONS: ObjectShape = ObjectShape {
    prefix: "/registry/apiextensions.k8s.io/customresourcedefinitions/",
    templates: 100,
    draw: custom::definition,
};
pub const HELM_RELEASES: ObjectShape =
    ObjectShape { prefix: "/registry/secrets/", templates: 200, draw: others::helm_release };
pub const ROUTES: ObjectShape = ObjectShape { prefix: "/apisix/routes/", templates: UNRELATED, draw: others::route };

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// A kind of object.
#[derive(Clone, Copy)]
pub struct ObjectShape {
    prefix: &'static str,
    templates: usize,
    draw: fn(ObjectDraft) -> ObjectTemplate,
}

/// The objects of one resource, by their number. Clones are cheap.
#[derive(Clone)]
pub struct Objects {
    pub prefix: &'static str,
    templates: Arc<[ObjectTemplate]>,
}

impl Objects {
    pub fn pods() -> Objects {
        Objects::seeded(PODS, 1)
    }

    pub fn events() -> Objects {
        Objects::seeded(EVENTS, 1)
    }

    pub fn leases() -> Objects {
        Objects::seeded(LEASES, 1)
    }

    pub fn seeded(shape: ObjectShape, seed: u64) -> Objects {
        Objects::new(shape.prefix, (0..shape.templates).map(|number| (shape.draw)(ObjectDraft::new(seed, number))))
    }

    /// Encrypted pods of one length, for loads that are defined by their bytes.
    pub fn encrypted(bytes: usize) -> Objects {
        Objects::new(PODS.prefix, [others::ciphertext(ObjectDraft::new(1, 0), "pods/".to_owned(), bytes - STAMP_BYTES)])
    }

    fn new(prefix: &'static str, templates: impl IntoIterator<Item = ObjectTemplate>) -> Objects {
        LazyLock::force(&EPOCH);
        Objects { prefix, templates: templates.into_iter().collect() }
    }

    /// The order of keys has nothing to do with that of their numbers.
    pub fn key(&self, number: usize) -> Bytes {
        // The factor is odd, so no two numbers have the same product.
        format!("{}{}{:08x}", self.prefix, self.template(number).key, (number as u32).wrapping_mul(0x9e37_79b1)).into()
    }

    /// The folder of an object's key.
    pub fn namespace(&self, number: usize) -> String {
        let key = &self.template(number).key;
        format!("{}{}", self.prefix, &key[..key.rfind('/').map_or(0, |at| at + 1)])
    }

    /// The version of an object whose write is due at that time.
    pub fn value(&self, number: usize, due: Instant) -> Bytes {
        let due_us = (due - *EPOCH).as_micros() as u64;
        self.template(number).instance(number as u64, due_us, &format!("{due_us:0STAMP_BYTES$x}")).into()
    }

    pub fn mean_bytes(&self) -> usize {
        self.templates.iter().map(ObjectTemplate::len).sum::<usize>() / self.templates.len() + STAMP_BYTES
    }

    /// `Objects` of the Go client, which makes its values from the same templates.
    pub fn for_go(&self, keys: usize, is_before_138: bool) -> Value {
        let templates = Vec::from_iter(self.templates.iter().map(ObjectTemplate::for_go));
        json!({"Prefix": self.prefix, "Keys": keys, "Templates": templates, "Before138": is_before_138})
    }

    fn template(&self, number: usize) -> &ObjectTemplate {
        &self.templates[number % self.templates.len()]
    }
}

/// When the write of this value was due. `None` for the empty value of a deletion.
pub fn due_of(value: &[u8]) -> Option<Instant> {
    let digits = std::str::from_utf8(value.last_chunk::<STAMP_BYTES>()?).ok()?;
    Some(*EPOCH + Duration::from_micros(u64::from_str_radix(digits, 16).ok()?))
}
