//! Reads many rows of a view.
//!
//! The file has the rows in the order of their revisions, and a list needs them in that of their keys. Read one by one,
//! each would cost a page. So callers read in the file's order, and the index answers what needs no value.

use super::index::CHUNK;
use super::read::{Error, Revision};
use super::row::{Header, fields_of};
use super::values::Stored;
use super::view::{Base, View};

/// At least this many rows that are near each other are read with one scan. For fewer, a scan gains little.
const SCANNED_ROWS: usize = 4;
/// A scan passes so many rows in the time of a search.
const NEAR_ROWS: i64 = 8;

impl View {
    /// Calls `f` with the rows at these revisions, as [`View::with_row`] does, until `f` returns `false`.
    pub fn with_rows(
        &self,
        revisions: &[Revision],
        mut f: impl FnMut(Revision, &[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.each_stored(revisions, |revision, stored| self.unpacked(revision, stored, |row| f(revision, row))?)
    }

    /// Like [`View::with_rows`], in the order of the file. `f` gets the position of each row in `revisions`.
    pub(crate) fn with_placed_rows(
        &self,
        revisions: &[Revision],
        mut f: impl FnMut(usize, &[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        if let [one] = revisions {
            return self.with_row(*one, |row| f(0, row))?.map(drop);
        }
        self.base().each_placed(revisions, &|revision, error| self.explain(revision, error), f)
    }

    /// Calls `f` with the length of each of these rows, in any order. Packed ones are read only in a store that is
    /// known to be damaged, so that an answer then fails before it has begun, with an error that each client shows.
    pub(crate) fn with_lengths(&self, revisions: &[Revision], mut f: impl FnMut(usize)) -> Result<(), Error> {
        let mut scan = (self.known_damage() > 0).then(|| self.base().reader.values().scan());
        let explain = |revision, error| self.explain(revision, error);
        self.base().each_placed_stored(revisions.iter().copied().zip(0..), &explain, |revision, _, stored| {
            if let (Stored::Stub(stub), Some(scan)) = (&stored, &mut scan) {
                scan.packed(stub).map_err(|error| explain(revision, error))?;
            }
            f(stored.row_len());
            Ok(true)
        })
    }

    /// Like [`View::with_rows`], but faster, because a row may lack its value. `f` also gets its length with the value.
    pub(crate) fn with_heads(
        &self,
        revisions: &[Revision],
        mut f: impl FnMut(Revision, &[u8], usize) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.each_stored(revisions, |revision, stored| f(revision, stored.head(), stored.row_len()))
    }

    /// Calls `f` with the fields but the value of the rows at these revisions, until `f` returns `false`. The index has
    /// most of them, if their keys ascend. Without `needs_lease`, a lease may be missing.
    pub(crate) fn with_fields(
        &self,
        revisions: &[Revision],
        needs_lease: bool,
        mut f: impl FnMut(Revision, Header<'_>) -> bool,
    ) -> Result<(), Error> {
        let (mut rest, mut keys, mut known) = (revisions, Vec::new(), Vec::new());
        let mut from = Vec::new();
        while let Some((&first, others)) = rest.split_first() {
            // Only a row tells the key of a revision.
            let goes_on = self.with_stored(first, |row| {
                let fields = fields_of(first, row.head())?;
                from = [fields.key, b"\0"].concat();
                Ok(f(first, fields))
            })??;
            if !goes_on {
                break;
            }
            // No row is read while the index is locked.
            keys.clear();
            self.index().heads(&from, &others[..others.len().min(CHUNK.get())], needs_lease, |fields| {
                known.push(fields.map(|Header { key, create_revision, version, .. }| {
                    keys.extend_from_slice(key);
                    (keys.len() - key.len()..keys.len(), create_revision, version)
                }));
            });
            rest = &others[known.len()..];
            for (&revision, known) in others.iter().zip(known.drain(..)) {
                let goes_on = match known {
                    Some((key, create_revision, version)) => {
                        let (key, mod_revision) = (&keys[key], revision.main);
                        f(revision, Header { key, create_revision, mod_revision, version, ..Header::default() })
                    }
                    None => {
                        self.with_stored(revision, |row| fields_of(revision, row.head()).map(|it| f(revision, it)))??
                    }
                };
                if !goes_on {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn each_stored(
        &self,
        revisions: &[Revision],
        f: impl FnMut(Revision, Stored<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        self.base().each_stored(revisions, &|revision, error| self.explain(revision, error), f)
    }
}

/// Adds to the error of a row which keys are unreadable.
type Explain<'a> = &'a dyn Fn(Revision, Error) -> Error;

impl Base {
    /// See [`View::with_placed_rows`].
    pub(super) fn each_placed(
        &self,
        revisions: &[Revision],
        explain: Explain<'_>,
        mut f: impl FnMut(usize, &[u8]) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let values = self.reader.values();
        let mut scan = values.scan();
        let mut buffer = Vec::new();
        self.each_placed_stored(revisions.iter().copied().zip(0..), explain, |revision, at, stored| {
            let unreadable = |error| explain(revision, error);
            match stored {
                // Short lists are repeated, and find their values decompressed.
                Stored::Stub(stub) if revisions.len() <= CHUNK.get() => {
                    f(at, &values.row(revision, &stub).map_err(unreadable)?)
                }
                stored => f(at, scan.row(stored, &mut buffer).map_err(unreadable)?),
            }
        })
    }

    /// Calls `f` for these rows in the order of the file. Each comes with its place in an answer.
    pub(super) fn each_placed_stored(
        &self,
        rows: impl Iterator<Item = (Revision, usize)>,
        explain: Explain<'_>,
        mut f: impl FnMut(Revision, usize, Stored<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut rows = Vec::from_iter(rows);
        rows.sort_unstable_by_key(|(revision, _)| (revision.main as u128) << 64 | revision.sub as u128);
        let (revisions, places): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
        let mut places = places.into_iter();
        self.each_stored(&revisions, explain, |revision, stored| {
            f(revision, places.next().expect("each row has one"), stored)
        })
    }

    /// Rows that are near each other are read with one search of the tree.
    fn each_stored(
        &self,
        revisions: &[Revision],
        explain: Explain<'_>,
        mut f: impl FnMut(Revision, Stored<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let (mut rest, mut goes_on) = (revisions, Ok(true));
        while goes_on == Ok(true)
            && let Some(&first) = rest.first()
        {
            let (before, mut passed) = (rest.len(), 0);
            if are_near(rest, SCANNED_ROWS) && self.pending_row(first).is_none() {
                // A scan may fail at a row that is not wanted. If a wanted one is damaged, `with_stored` reports it.
                let _ = self.reader.for_each_stored(first, i64::MAX, |revision, row| {
                    if revision != rest[0] {
                        passed += 1;
                        return Ok(revision < rest[0] && passed < 2 * NEAR_ROWS);
                    }
                    let has_next = are_near(rest, 2);
                    (rest, goes_on, passed) = (&rest[1..], f(revision, Stored::parse(row)), 0);
                    Ok(has_next && goes_on == Ok(true))
                });
            }
            if rest.len() == before {
                let read = self.with_stored(first, |row| f(first, row));
                (rest, goes_on) = (&rest[1..], read.map_err(|error| explain(first, error))?);
            }
        }
        goes_on.map(drop)
    }
}

/// Whether each of the first `count` rows probably comes soon after the one before. This is not certain for the first
/// rows of a transaction, because the transactions before may have more rows.
fn are_near(revisions: &[Revision], count: usize) -> bool {
    let is_near = |pair: &[Revision]| match pair[1].main - pair[0].main {
        0 => (1..=NEAR_ROWS).contains(&(pair[1].sub - pair[0].sub)),
        further => further > 0 && further + pair[1].sub <= NEAR_ROWS,
    };
    revisions.get(..count).is_some_and(|first| first.windows(2).all(is_near))
}
