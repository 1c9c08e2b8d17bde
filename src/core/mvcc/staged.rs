//! Joins the writes of pages to a file that is not a store yet: a new one, or the copy of a defragmentation.
//!
//! Most new pages of such a file are neighbours, but redb writes them one by one, in the order of its cache. The kernel
//! needs a fraction of the time if they come in order, and in long runs.

use std::collections::BTreeMap;
use std::io;

use crate::tunable::Tunable;

/// As many as one commit of a new store writes.
const MAX_STAGED_PAGES: Tunable = Tunable::new(384, 3);
const RUN_BYTES: Tunable = Tunable::new(128 << 10, 8 << 10);

/// Pages of one size that are not written yet, by their offsets.
#[derive(Debug, Default)]
pub(super) struct StagedPages(BTreeMap<u64, Vec<u8>>);

impl StagedPages {
    pub(super) fn add(&mut self, offset: u64, page: &[u8]) {
        self.0.insert(offset, page.to_vec());
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= MAX_STAGED_PAGES.get()
    }

    /// Calls `write` with the offset and the bytes of each run. After an error, all pages stay.
    pub(super) fn flush(&mut self, mut write: impl FnMut(u64, &[u8]) -> io::Result<()>) -> io::Result<()> {
        let mut run = Vec::new();
        for (offset, page) in &self.0 {
            run.extend_from_slice(page);
            let end = offset + page.len() as u64;
            if run.len() >= RUN_BYTES.get() || !self.0.contains_key(&end) {
                write(end - run.len() as u64, &run)?;
                run.clear();
            }
        }
        self.0.clear();
        Ok(())
    }
}
