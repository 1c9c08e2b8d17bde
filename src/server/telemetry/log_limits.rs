//! Limits the warnings that anybody who reaches a port can provoke, such as those about rejected connections.
//!
//! The limit covers whole modules, so a new warning needs no limit of its own. It begins once the member has users or
//! requires certificates: before that, every client may even switch the log off.

use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tracing::{Level, Metadata};

use super::allowance::Allowance;

/// The modules that handle a request before its sender is known.
const EXPOSED: [&str; 5] = ["cluster::departure", "connection", "http", "peer::http", "v2"];
/// Only `root` gets as far as the warnings of this module.
const EXEMPT: &str = "http::recovery";
const BURST_BYTES: u32 = 1 << 20;
const BYTES_PER_DAY: u32 = 32 << 20;

/// Static, like the allowance, because the limit protects the log of the process.
static IS_ON: AtomicBool = AtomicBool::new(false);

pub(crate) fn enable_if(is_protected: bool) {
    IS_ON.fetch_or(is_protected, Ordering::Relaxed);
}

/// `None` if the line is to be omitted. Otherwise, how many lines from the same `place` in the code were omitted since
/// the last one.
pub(super) fn admit(event: &Metadata<'_>, place: &str, bytes: usize) -> Option<u64> {
    static STATE: LazyLock<Mutex<(Allowance, BTreeMap<String, u64>)>> =
        LazyLock::new(|| Mutex::new((Allowance::new(BURST_BYTES, BYTES_PER_DAY), BTreeMap::new())));
    let module = event.target().strip_prefix("lockstep_server::").unwrap_or_default();
    let is_exposed = module != EXEMPT && EXPOSED.iter().any(|exposed| module.starts_with(exposed));
    if !is_exposed || *event.level() > Level::WARN || !IS_ON.load(Ordering::Relaxed) {
        return Some(0);
    }
    let (allowance, omitted) = &mut *STATE.lock();
    if !allowance.allows(place) {
        *omitted.entry(place.to_owned()).or_default() += 1;
        return None;
    }
    allowance.charge(place, bytes);
    Some(omitted.remove(place).unwrap_or_default())
}
