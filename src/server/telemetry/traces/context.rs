//! The trace context that a client sends in its metadata, in the format of W3C Trace Context. What is accepted is what
//! etcd accepts.

use std::collections::BTreeSet;

/// The value of the header `traceparent`: the client's span, which becomes the parent of the call's span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    pub trace_id: [u8; 16],
    pub span_id: [u8; 8],
    pub flags: u8,
}

/// The client has sampled the trace, so this server records its part of it.
pub(crate) const SAMPLED: u8 = 0x1;
/// The flags that the specification defines: `SAMPLED`, and whether the trace id is random.
const KNOWN_FLAGS: u8 = 0x3;

/// The length of `traceparent`. Later versions of the format may append fields.
const PARENT_BYTES: usize = 55;

impl TraceParent {
    pub fn parse(text: &[u8]) -> Option<TraceParent> {
        let (known, rest) = text.split_at_checked(PARENT_BYTES)?;
        let [version] = hex(&known[..2])?;
        let parent = TraceParent {
            trace_id: hex(&known[3..35])?,
            span_id: hex(&known[36..52])?,
            flags: hex::<1>(&known[53..])?[0],
        };
        let is_whole = match version {
            0 => rest.is_empty() && parent.flags <= KNOWN_FLAGS,
            0xff => false,
            _ => rest.first().is_none_or(|next| *next == b'-'),
        };
        let is_valid = is_whole
            && [2, 35, 52].iter().all(|at| known[*at] == b'-')
            && parent.trace_id != [0; 16]
            && parent.span_id != [0; 8];
        is_valid.then_some(TraceParent { flags: parent.flags & KNOWN_FLAGS, ..parent })
    }

    pub(crate) fn is_sampled(&self) -> bool {
        self.flags & SAMPLED != 0
    }
}

/// Reads lower-case hexadecimal digits. Returns `None` if there are others, or not two for each byte.
fn hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
    let value = |digit: u8| match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    };
    let (pairs, odd) = digits.as_chunks::<2>();
    let mut bytes = [0; N];
    if pairs.len() != N || !odd.is_empty() {
        return None;
    }
    for (byte, [high, low]) in bytes.iter_mut().zip(pairs) {
        *byte = value(*high)? << 4 | value(*low)?;
    }
    Some(bytes)
}

const MAX_STATES: usize = 32;
/// The length up to which the specification asks for a state to be passed on. A longer one is dropped, because every
/// span has a copy.
const MAX_STATE_BYTES: usize = 512;

/// Reads the header `tracestate`, a list such as `vendor=value,tenant@vendor=value`. Returns the list without spaces
/// and empty entries, or an empty text if an entry is invalid.
pub fn trace_state(text: &str) -> String {
    let entries = text.split(',').map(|entry| entry.trim_matches([' ', '\t'])).filter(|entry| !entry.is_empty());
    let entries: Vec<&str> = entries.take(MAX_STATES + 1).collect();
    let keys: BTreeSet<&str> = entries.iter().filter_map(|entry| entry.split('=').next()).collect();
    let state = entries.join(",");
    let is_valid = entries.len() <= MAX_STATES
        && keys.len() == entries.len()
        && entries.iter().all(|entry| is_state(entry))
        && state.len() <= MAX_STATE_BYTES;
    if is_valid { state } else { String::new() }
}

fn is_state(entry: &str) -> bool {
    let is_name = |name: &str, most: usize, may_begin_with_digit: bool| {
        let is_first = |c: u8| c.is_ascii_lowercase() || may_begin_with_digit && c.is_ascii_digit();
        name.len() <= most
            && name.bytes().next().is_some_and(is_first)
            && name.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || b"_-*/".contains(&c))
    };
    let Some((key, value)) = entry.split_once('=') else { return false };
    let is_key = match key.split_once('@') {
        Some((tenant, system)) => is_name(tenant, 241, true) && is_name(system, 14, false),
        None => is_name(key, 256, false),
    };
    let is_value = (1..=256).contains(&value.len()) && value.bytes().all(|c| matches!(c, b' '..=b'~') && c != b'=');
    is_key && is_value
}
