//! Decodes header blocks.

use bytes::Bytes;

use super::huffman;
use super::table::{Field, Name, Table};

/// The block is malformed. The decoder then no longer knows the client's table, so the connection has to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

#[derive(Debug, Default)]
pub struct Decoder {
    table: Table,
}

impl Decoder {
    /// Passes the fields of a block to `each`. Returns whether the block has changed the table: if not, the same bytes
    /// mean the same fields in the next block.
    pub fn decode(&mut self, block: &[u8], mut each: impl FnMut(&Field)) -> Result<bool, Malformed> {
        let mut rest = Rest(block);
        let (mut has_changed, mut has_fields) = (false, false);
        while let Some(&first) = rest.0.first() {
            // RFC 7541, section 6.
            match first {
                0x80.. => each(self.table.get(rest.integer(7)?).ok_or(Malformed)?),
                0x40.. => {
                    let field = self.literal(&mut rest, 6)?;
                    each(&field);
                    self.table.insert(field);
                    has_changed = true;
                }
                0x20.. => {
                    if has_fields || !self.table.resize(rest.integer(5)?) {
                        return Err(Malformed);
                    }
                    has_changed = true;
                    continue;
                }
                _ => each(&self.literal(&mut rest, 4)?),
            }
            has_fields = true;
        }
        Ok(has_changed)
    }

    /// Reads a field whose value is not in the table. The lowest `bits` bits of its first byte begin the number of its
    /// name, or are 0 if the name follows.
    fn literal(&self, rest: &mut Rest<'_>, bits: u8) -> Result<Field, Malformed> {
        let name = match rest.integer(bits)? {
            0 => Name::read(&rest.string()?),
            index => self.table.get(index).ok_or(Malformed)?.name.clone(),
        };
        Ok(Field::new(name, rest.string()?))
    }
}

/// The bytes of a block that are not decoded yet.
struct Rest<'a>(&'a [u8]);

impl Rest<'_> {
    fn byte(&mut self) -> Result<u8, Malformed> {
        let (&first, rest) = self.0.split_first().ok_or(Malformed)?;
        self.0 = rest;
        Ok(first)
    }

    /// RFC 7541, section 5.1. No block is longer than 2^28 bytes, so larger numbers are malformed.
    fn integer(&mut self, bits: u8) -> Result<usize, Malformed> {
        let most = (1 << bits) - 1;
        let mut value = usize::from(self.byte()?) & most;
        if value < most {
            return Ok(value);
        }
        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(Malformed)
    }

    fn string(&mut self) -> Result<Bytes, Malformed> {
        let is_huffman = self.0.first().is_some_and(|first| first & 0x80 != 0);
        let length = self.integer(7)?;
        let (string, rest) = self.0.split_at_checked(length).ok_or(Malformed)?;
        self.0 = rest;
        if !is_huffman {
            return Ok(Bytes::copy_from_slice(string));
        }
        let mut decoded = Vec::with_capacity(length * 8 / 5);
        huffman::decode(string, &mut decoded).ok_or(Malformed)?;
        Ok(decoded.into())
    }
}
