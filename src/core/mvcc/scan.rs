//! Visits the keys of a range one by one, with a fixed amount of memory.

use lockstep_proto::mvccpb::KeyValue;

use super::index::{CHUNK, Index, KeyRange, Pruned};
use super::key_index::KeyIndex;
use super::lost::explain;
use super::read::{Detail, Error};
use super::row::{decode_row, without_value};
use super::view::Base;

impl Base {
    /// See [`Read::scan`](super::read::Read::scan). `at` is the newest revision of the reader.
    pub(super) fn scan(
        &self,
        index: &Index,
        at: i64,
        (key, end): (&[u8], &[u8]),
        detail: Detail,
        f: &mut dyn FnMut(&KeyValue) -> bool,
    ) -> Result<(), Error> {
        let read = |revision| match detail {
            Detail::Row => decode_row(revision, self.row(revision)?),
            Detail::Index | Detail::Head => self.with_stored(revision, |row| without_value(row.head(), revision))?,
        };
        let (mut from, mut kv) = (key.to_vec(), KeyValue::default());
        loop {
            let show = |key: &KeyIndex, revision| (revision, key.head(revision, detail == Detail::Head));
            let page = index.first(KeyRange::new(&from, end), at, CHUNK.get(), show);
            let (page, last) = page.map_err(|Pruned| Error::Overtaken)?;
            for (revision, origin) in page {
                match origin.filter(|_| detail != Detail::Row) {
                    Some(origin) => {
                        (kv.mod_revision, (kv.create_revision, kv.version), kv.lease) = (revision.main, origin, 0)
                    }
                    None => kv = read(revision).map_err(|error| explain(self, index, at, revision, error))?,
                }
                if !f(&kv) {
                    return Ok(());
                }
            }
            let Some(last) = last else { return Ok(()) };
            from = [&last, &b"\0"[..]].concat();
        }
    }
}
