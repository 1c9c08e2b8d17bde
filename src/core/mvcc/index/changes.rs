//! The next changes of a range of keys. A watcher of few keys gets them here, and need not read the history of all.

use bytes::Bytes;

use super::{Index, KeyRange, Pruned, following};
use crate::mvcc::read::Revision;

#[derive(Debug)]
pub(crate) struct IndexedChange {
    pub revision: Revision,
    pub key: Bytes,
    /// `None` for a deletion.
    pub value_bytes: Option<usize>,
    /// The length of the value before.
    pub previous_bytes: usize,
}

/// All changes of the range up to the revision `last`, in order.
#[derive(Debug)]
pub(crate) struct Changes {
    pub list: Vec<IndexedChange>,
    pub last: i64,
}

impl Index {
    /// At most `most` changes from the revision `first` up to `upto`. If `first` alone has more, there is none, and
    /// `last` is below `first`. `None` if the search would take more than `most_steps`, one for each key or idle block.
    pub(in crate::mvcc) fn changes(
        &self,
        range: KeyRange<'_>,
        (first, upto): (i64, i64),
        most: usize,
        most_steps: usize,
    ) -> Result<Option<Changes>, Pruned> {
        self.sweep_up_to(upto);
        let (mut found, mut steps) = (Changes { list: Vec::new(), last: upto }, 0);
        self.walk_while(range, following(first), |_, block, from, to| {
            let keys = if block.changed < first { from..from } else { from..to };
            steps += keys.len().max(1);
            for entry in block.entries(keys.clone()) {
                for mark in entry.index.marks_from(first) {
                    if mark.main > found.last {
                        break;
                    }
                    let previous = entry.index.mark_before(Revision { main: mark.main, sub: 0 });
                    found.list.push(IndexedChange {
                        revision: mark.revision(),
                        key: entry.key().to_vec().into(),
                        value_bytes: mark.value_bytes().map(|bytes| bytes as usize),
                        previous_bytes: previous.and_then(|mark| mark.value_bytes()).unwrap_or(0) as usize,
                    });
                    if found.list.len() / 2 > most {
                        found.keep_first(most);
                    }
                }
            }
            (steps <= most_steps).then_some(keys.len().max(1))
        })?;
        found.keep_first(most);
        found.list.sort_unstable_by_key(|change| change.revision);
        Ok((steps <= most_steps).then_some(found))
    }
}

impl Changes {
    fn keep_first(&mut self, most: usize) {
        if self.list.len() > most {
            self.last = self.list.select_nth_unstable_by_key(most, |change| change.revision).1.revision.main - 1;
            self.list.retain(|change| change.revision.main <= self.last);
        }
    }
}
