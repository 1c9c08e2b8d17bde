//! Base64, as Go writes it and as JSON clients send it.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Encodes bytes in the standard alphabet, with padding.
pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes text in the standard or the URL-safe alphabet, with or without padding. Line ends are skipped, and
/// unused bits at the end are ignored.
pub fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(text.len() / 4 * 3);
    let mut at = 0;
    let skip_line_ends = |mut at: usize| {
        while at < text.len() && matches!(text[at], b'\n' | b'\r') {
            at += 1;
        }
        at
    };
    loop {
        let mut group = 0u32;
        let mut have = 0;
        while have < 4 {
            let Some(&byte) = text.get(at) else {
                if have == 1 {
                    return None;
                }
                group <<= 6 * (4 - have);
                out.extend_from_slice(&group.to_be_bytes()[1..have.max(1)]);
                return Some(out);
            };
            at += 1;
            let digit = match byte {
                b'A'..=b'Z' => byte - b'A',
                b'a'..=b'z' => byte - b'a' + 26,
                b'0'..=b'9' => byte - b'0' + 52,
                b'+' | b'-' => 62,
                b'/' | b'_' => 63,
                b'\n' | b'\r' => continue,
                b'=' if have >= 2 => {
                    if have == 2 {
                        at = skip_line_ends(at);
                        if text.get(at) != Some(&b'=') {
                            return None;
                        }
                        at += 1;
                    }
                    at = skip_line_ends(at);
                    if at < text.len() {
                        return None;
                    }
                    group <<= 6 * (4 - have);
                    out.extend_from_slice(&group.to_be_bytes()[1..have]);
                    return Some(out);
                }
                _ => return None,
            };
            group = group << 6 | u32::from(digit);
            have += 1;
        }
        out.extend_from_slice(&group.to_be_bytes()[1..]);
    }
}
