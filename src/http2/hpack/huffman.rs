//! The Huffman code of HPACK (RFC 7541, appendix B). The code is canonical: the lengths of the codes determine the
//! codes themselves.

/// The length of each byte's code, in bits.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28,
    28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12,
    10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6,
    5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22,
    22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20,
    22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28,
    27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28,
    27, 27, 27, 27, 27, 26,
];
const MAX_BITS: usize = 30;

/// For each length: the first code of that length, and where the bytes with codes of that length begin in `BYTES`.
struct Codes {
    first: [u32; MAX_BITS + 1],
    begins: [u16; MAX_BITS + 2],
    bytes: [u8; 256],
}

static CODES: Codes = codes();

const fn codes() -> Codes {
    let mut codes = Codes { first: [0; MAX_BITS + 1], begins: [0; MAX_BITS + 2], bytes: [0; 256] };
    let (mut next, mut count, mut length) = (0u32, 0u16, 1);
    while length <= MAX_BITS {
        next <<= 1;
        codes.first[length] = next;
        codes.begins[length] = count;
        let mut byte = 0;
        while byte < 256 {
            if LENGTHS[byte] as usize == length {
                codes.bytes[count as usize] = byte as u8;
                count += 1;
                next += 1;
            }
            byte += 1;
        }
        length += 1;
    }
    codes.begins[MAX_BITS + 1] = count;
    codes
}

/// Decodes a string. Returns `None` if it is malformed: if it has the code that ends strings, or if more than seven
/// bits, or others than ones, fill its last byte.
pub(super) fn decode(encoded: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // `bits` holds `held` bits that are not decoded yet, as its lowest ones.
    let (mut bits, mut held) = (0u64, 0);
    let mut rest = encoded.iter();
    loop {
        while held <= 56 {
            let Some(byte) = rest.next() else { break };
            bits = bits << 8 | u64::from(*byte);
            held += 8;
        }
        let Some((byte, length)) = next(bits, held) else {
            let padding = (1u64 << held.min(63)) - 1;
            return (held < 8 && bits & padding == padding).then_some(());
        };
        out.push(byte);
        held -= length;
    }
}

fn next(bits: u64, held: usize) -> Option<(u8, usize)> {
    for length in 5..=MAX_BITS.min(held) {
        let code = (bits >> (held - length)) as u32 & ((1 << length) - 1);
        let (begin, end) = (CODES.begins[length], CODES.begins[length + 1]);
        let offset = code.wrapping_sub(CODES.first[length]);
        if offset < u32::from(end - begin) {
            return Some((CODES.bytes[usize::from(begin) + offset as usize], length));
        }
    }
    None
}
