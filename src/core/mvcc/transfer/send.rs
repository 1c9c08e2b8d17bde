//! The sender of a transfer.

use std::io::{self, Write};

use prost::Message;

use super::{Dictionary, Entry, Frame, MAGIC, Row};
use crate::mvcc::read::{Error, Read, Revision};
use crate::mvcc::values::Stored;
use crate::mvcc::view::View;
use crate::tunable::Tunable;

/// The first frames are shorter, so that even a link that breaks early makes progress.
const FIRST_FRAME_BYTES: usize = 1 << 10;
const FRAME_BYTES: Tunable = Tunable::new(256 << 10, 512);

struct Frames<'a> {
    out: &'a mut dyn Write,
    frame: Frame,
    bytes: usize,
    limit_bytes: usize,
}

/// Writes a view for a receiver that has the rows below `from`.
pub fn send(view: &View, from: Revision, out: &mut dyn Write) -> io::Result<()> {
    let survivors = view.survivors_of_compaction().map_err(io::Error::other)?;
    out.write_all(&MAGIC)?;
    let values = view.base().reader.values();
    let mut frames = Frames { out, frame: Frame::default(), bytes: 0, limit_bytes: FIRST_FRAME_BYTES };
    for (&number, dictionary) in values.dictionaries.iter() {
        frames.add(Dictionary { number, bytes: dictionary.bytes.clone().into() }, |frame| &mut frame.dictionaries)?;
    }
    let (mut scan, mut written) = (values.scan(), Ok(()));
    let read = view.each_kept_row(view.rev(), &survivors, |revision, stored| {
        let mut row = Row { main: revision.main, sub: revision.sub as u32, ..Row::default() };
        let explain = |error| view.explain(revision, error);
        match stored {
            _ if revision < from => row.hash = stored.row_hash(),
            Stored::Stub(stub) => {
                row.stored = stub.encode().into();
                row.packed = scan.packed(&stub).map_err(explain)?.into_owned().into();
            }
            Stored::Row(stored) => row.stored = stored.to_vec().into(),
        }
        written = frames.add(row, |frame| if revision < from { &mut frame.known } else { &mut frame.rows });
        written.as_ref().copied().map_err(|error| Error::Storage(error.to_string()))
    });
    written.and(read.map_err(io::Error::other))?;
    for bucket in view.buckets() {
        for (key, value) in view.bucket_scan(bucket).map_err(io::Error::other)? {
            let entry = Entry { bucket: bucket.name().to_owned(), key: key.into(), value: value.into() };
            frames.add(entry, |frame| &mut frame.entries)?;
        }
    }
    frames.frame.is_last = true;
    frames.flush()
}

impl Frames<'_> {
    fn add<T: Message>(&mut self, item: T, list: impl FnOnce(&mut Frame) -> &mut Vec<T>) -> io::Result<()> {
        self.bytes += item.encoded_len();
        list(&mut self.frame).push(item);
        if self.bytes >= self.limit_bytes { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        let encoded = self.frame.encode_to_vec();
        self.frame = Frame::default();
        (self.bytes, self.limit_bytes) = (0, (2 * self.limit_bytes).min(FRAME_BYTES.get()));
        self.out.write_all([encoded.len() as u32, crc32fast::hash(&encoded)].map(u32::to_le_bytes).as_flattened())?;
        self.out.write_all(&encoded)
    }
}
