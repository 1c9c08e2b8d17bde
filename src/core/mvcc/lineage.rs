//! Whether one store can be a later state of another. Reads the key indexes, and only a sample of the values.

use super::View;
use super::index::{CHUNK, KeyRange, Pruned};
use super::read::{Error, RangeOptions, Read};

impl View {
    /// `false` proves that no writes and compactions lead from `earlier` to this view.
    ///
    /// If this view has compacted the revision of `earlier`, the evidence is in the keys that are old enough to be in
    /// both. A key that only `earlier` has may then have been deleted.
    pub(crate) fn may_follow(&self, earlier: &View) -> Result<bool, Error> {
        let (then, at) = (earlier.rev(), self.after_skipped(earlier.rev().max(self.compact_rev())));
        let count = |view: &View| view.locate(b"\0", b"\0", then, 0).map(|(_, count)| count);
        if self.rev() < then || at == then && count(self)? != count(earlier)? {
            return Ok(false);
        }
        let read = |view: &View, key: &[u8], end: &[u8], rev, keys_only| {
            view.range(key, end, RangeOptions { rev, keys_only, ..Default::default() }).map(|found| found.kvs)
        };
        let mut from = vec![0];
        loop {
            let chunk = self.index().first(KeyRange::new(&from, b"\0"), at, CHUNK.get(), |_, _| ());
            let next = chunk.map_err(|Pruned| Error::Overtaken)?.1.map(|last| [&last, &b"\0"[..]].concat());
            let kvs = read(self, &from, next.as_deref().unwrap_or(b"\0"), at, true)?;
            for kv in kvs.iter().filter(|kv| kv.create_revision <= then) {
                let Some(old) = read(earlier, &kv.key, b"", then, true)?.pop() else { return Ok(false) };
                let is_update =
                    kv.mod_revision > then && kv.create_revision == old.create_revision && kv.version > old.version;
                if old != *kv && !is_update {
                    return Ok(false);
                }
            }
            // Two histories differ from some revision on, so the newest common write is the best sample.
            if let Some(kv) = kvs.iter().filter(|kv| kv.mod_revision <= then).max_by_key(|kv| kv.mod_revision)
                && read(self, &kv.key, b"", at, false)? != read(earlier, &kv.key, b"", then, false)?
            {
                return Ok(false);
            }
            let Some(next) = next else { return Ok(true) };
            from = next;
        }
    }
}
