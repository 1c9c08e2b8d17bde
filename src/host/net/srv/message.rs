//! DNS messages (RFC 1035): a query for SRV or PTR records, and the response to it.

use std::net::{IpAddr, Ipv4Addr};

use super::NAME_BYTES_MAX;

/// The size of a response by UDP that every network transports in one piece.
pub const UDP_BYTES_MAX: u16 = 1_232;
const HEADER_BYTES: usize = 12;
const TYPE_PTR: u16 = 12;
const TYPE_SRV: u16 = 33;
const TYPE_OPT: u16 = 41;
const CLASS_IN: u16 = 1;
/// The maximum number of times that a name may continue elsewhere in its message.
const POINTERS_MAX: usize = 10;

/// A host and port at which a service can be reached.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// Clients should try the records with the lowest number first.
    pub priority: u16,
    pub weight: u16,
    pub port: u16,
    /// The host name. It ends with a dot.
    pub target: String,
}

/// Why a response contains no records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The name does not exist, or it has no records of this type.
    NoSuchHost,
    /// This server has no answer. Another server may have one.
    Server(String),
}

/// A query for the records of one name and type.
#[derive(Clone, Debug)]
pub struct Query {
    bytes: Vec<u8>,
    question_end: usize,
    kind: u16,
}

impl Query {
    /// A query for SRV records. `name` must be valid and end with a dot.
    pub fn new(id: u16, name: &str) -> Query {
        Query::of_kind(id, name, TYPE_SRV)
    }

    /// A query for the names of an address. Of the records in the response, only the targets have a meaning.
    pub fn reverse(id: u16, address: IpAddr) -> Query {
        let name = match address {
            IpAddr::V4(address) => format!("{}.in-addr.arpa.", Ipv4Addr::from_bits(address.to_bits().swap_bytes())),
            IpAddr::V6(address) => {
                let digits = format!("{:032x}", address.to_bits());
                digits.chars().rev().flat_map(|digit| [digit, '.']).chain("ip6.arpa.".chars()).collect()
            }
        };
        Query::of_kind(id, &name, TYPE_PTR)
    }

    fn of_kind(id: u16, name: &str, kind: u16) -> Query {
        const RECURSION_DESIRED: u16 = 0x0100;
        let mut bytes = Vec::new();
        // The last four fields are the numbers of questions, answers, authorities and additional records.
        for field in [id, RECURSION_DESIRED, 1, 0, 0, 1] {
            bytes.extend(field.to_be_bytes());
        }
        // The empty label after the last dot ends the name.
        for label in name.split('.') {
            bytes.push(label.len() as u8);
            bytes.extend(label.bytes());
        }
        for field in [kind, CLASS_IN] {
            bytes.extend(field.to_be_bytes());
        }
        let question_end = bytes.len();
        // An additional record without a name tells the server how large a response may be (RFC 6891).
        bytes.push(0);
        for field in [TYPE_OPT, UDP_BYTES_MAX, 0, 0, 0] {
            bytes.extend(field.to_be_bytes());
        }
        Query { bytes, question_end, kind }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether a message is a response to this query.
    pub fn is_answered_by(&self, message: &[u8]) -> bool {
        const IS_RESPONSE: u8 = 0x80;
        let question = HEADER_BYTES..self.question_end;
        message.len() >= self.question_end
            && message[..2] == self.bytes[..2]
            && message[2] & IS_RESPONSE != 0
            && message[4..6] == [0, 1]
            && message[question.clone()].eq_ignore_ascii_case(&self.bytes[question])
    }

    /// Reads the records in a response for which [`Query::is_answered_by`] is true.
    pub fn read(&self, response: &[u8]) -> Result<Vec<Record>, Failure> {
        const IS_AUTHORITATIVE: u8 = 0x04;
        const RECURSION_AVAILABLE: u8 = 0x80;
        const NO_ERROR: u8 = 0;
        const NAME_ERROR: u8 = 3;
        let failed = |why: &str| Failure::Server(why.to_owned());
        let unreadable = || failed("cannot unmarshal DNS message");
        let &[_, _, flags, more_flags, _, _, answers_high, answers_low, _, _, additional_high, additional_low, ..] =
            response
        else {
            return Err(unreadable());
        };
        let answers = u16::from_be_bytes([answers_high, answers_low]);
        let is_empty = answers == 0 && [additional_high, additional_low] == [0, 0];
        match more_flags & 0x0f {
            NAME_ERROR => return Err(Failure::NoSuchHost),
            NO_ERROR if is_empty && flags & IS_AUTHORITATIVE == 0 && more_flags & RECURSION_AVAILABLE == 0 => {
                return Err(failed("lame referral"));
            }
            NO_ERROR => {}
            _ => return Err(failed("server misbehaving")),
        }
        let mut reader = Reader { message: response, at: self.question_end };
        let mut records = Vec::new();
        for _ in 0..answers {
            records.extend(reader.record(self.kind).ok_or_else(unreadable)?);
        }
        if records.is_empty() { Err(Failure::NoSuchHost) } else { Ok(records) }
    }
}

/// Whether the response did not fit into one packet, and is incomplete.
pub fn is_truncated(response: &[u8]) -> bool {
    const IS_TRUNCATED: u8 = 0x02;
    response.get(2).is_some_and(|flags| flags & IS_TRUNCATED != 0)
}

/// Reads a message from a position on. All methods return `None` if the message is invalid.
struct Reader<'a> {
    message: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    /// Reads a record. The inner `None` stands for a record of another type.
    fn record(&mut self, wanted: u16) -> Option<Option<Record>> {
        self.name()?;
        let (kind, class) = (self.number()?, self.number()?);
        let _time_to_live_s = self.take(4)?;
        let length = usize::from(self.number()?);
        let end = self.at + length;
        if (kind, class) != (wanted, CLASS_IN) {
            self.take(length)?;
            return Some(None);
        }
        let (priority, weight, port) =
            if kind == TYPE_SRV { (self.number()?, self.number()?, self.number()?) } else { (0, 0, 0) };
        let target = self.name()?;
        (self.at == end).then_some(Some(Record { priority, weight, port, target }))
    }

    /// Reads a name. Its end may be a pointer to a name elsewhere in the message.
    fn name(&mut self) -> Option<String> {
        let mut name = String::new();
        let mut pointers = 0;
        let mut end = None;
        loop {
            match self.take(1)?[0] {
                0 => break,
                length @ 1..=63 => {
                    let label = self.take(usize::from(length))?;
                    if label.contains(&b'.') || name.len() + label.len() >= NAME_BYTES_MAX {
                        return None;
                    }
                    name.extend(label.iter().map(|byte| char::from(*byte)));
                    name.push('.');
                }
                high @ 0xc0.. => {
                    let low = self.take(1)?[0];
                    end.get_or_insert(self.at);
                    pointers += 1;
                    if pointers > POINTERS_MAX {
                        return None;
                    }
                    self.at = usize::from(u16::from_be_bytes([high & 0x3f, low]));
                }
                _ => return None,
            }
        }
        self.at = end.unwrap_or(self.at);
        Some(if name.is_empty() { ".".to_owned() } else { name })
    }

    fn number(&mut self) -> Option<u16> {
        self.take(2)?.try_into().ok().map(u16::from_be_bytes)
    }

    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let taken = self.message.get(self.at..)?.get(..length)?;
        self.at += length;
        Some(taken)
    }
}
