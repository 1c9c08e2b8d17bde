//! Computes the CRC-32C of two concatenated parts from their CRCs. `crc32c::crc32c_combine` does the same, but squares
//! matrices at each call, which takes longer than reading a row.
//!
//! A CRC is a polynomial whose highest bit is the constant term. Appending `n` bytes multiplies it by `x^(8n)`.

const POLYNOMIAL: u32 = 0x82f6_3b78;
const ONE: u32 = 1 << 31;

/// `POWERS[place][digit]` is `x^(8 * digit * 256^place)`.
static POWERS: [[u32; 256]; 4] = {
    let (mut powers, mut base, mut place) = ([[ONE; 256]; 4], ONE >> 8, 0);
    while place < 4 {
        let mut digit = 1;
        while digit < 256 {
            powers[place][digit] = multiply(powers[place][digit - 1], base);
            digit += 1;
        }
        (base, place) = (multiply(powers[place][255], base), place + 1);
    }
    powers
};

pub(super) fn concatenated(first: u32, second: u32, second_len: u32) -> u32 {
    let digits = second_len.to_le_bytes().into_iter().zip(&POWERS).filter(|(digit, _)| *digit != 0);
    digits.fold(first, |crc, (digit, powers)| multiply(crc, powers[usize::from(digit)])) ^ second
}

const fn multiply(mut a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    while a != 0 {
        product ^= b & (a >> 31).wrapping_neg();
        (a, b) = (a << 1, (b >> 1) ^ (POLYNOMIAL & (b & 1).wrapping_neg()));
    }
    product
}
