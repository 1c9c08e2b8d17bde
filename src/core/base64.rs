//! Base64, as Go writes it and as JSON clients send it.

use base64::engine::general_purpose::{GeneralPurpose, NO_PAD, PAD, STANDARD};
use base64::{Engine as _, alphabet};

static PADDED: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
static UNPADDED: GeneralPurpose =
    GeneralPurpose::new(&alphabet::STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));

/// Encodes bytes in the standard alphabet, with padding.
pub fn encode(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Decodes text in the standard or the URL-safe alphabet, with or without padding. Line ends are skipped, and
/// unused bits at the end are ignored.
pub fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let standard = |byte: &u8| match byte {
        b'-' => b'+',
        b'_' => b'/',
        other => *other,
    };
    let mut text = Vec::from_iter(text.iter().map(standard));
    text.retain(|byte| !matches!(byte, b'\n' | b'\r'));
    if text.ends_with(b"=") { &PADDED } else { &UNPADDED }.decode(text).ok()
}
