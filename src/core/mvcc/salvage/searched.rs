//! Makes commits of what a [`Search`] has found, for a store whose header leads to no list of tables.

use std::cell::OnceCell;
use std::convert::Infallible;
use std::rc::Rc;

use super::search::Search;
use super::tree::{Item, Pages, Tree};
use super::{Commit, Hole, ROWS, Table};
use crate::mvcc::backend::{META_FINISHED_COMPACT, OpenError};
use crate::mvcc::overlay::Bucket;
use crate::mvcc::read::Revision;
use crate::mvcc::row::parse_row_key;

/// That of the first write.
const FIRST_REVISION: Revision = Revision { main: 2, sub: 0 };

/// The newest commit whose list of tables is somewhere in the file, after one of rows alone if it has newer rows.
pub(super) fn commits(pages: &Rc<Pages>, path: &str) -> Result<Vec<Commit>, OpenError> {
    let search = pages.search();
    pages.corrects.set(false);
    let lists = Vec::from_iter(search.lists_of_tables.iter().filter_map(|list| {
        let tables = Table::read(pages, *list);
        let (meta, rows) = (Table::read(pages, tables.tree(Bucket::Meta.name())?), tables.tree(ROWS)?);
        // Commits of a compaction share their index. Up to release 0.5, so do the steps of a defragmentation.
        let progress = (meta.index(), meta.compacted(), meta.entries.get(META_FINISHED_COMPACT).cloned(), rows.len);
        // A store that is being loaded or defragmented has no index yet.
        (meta.index() != Some(0)).then_some((progress, *list, rows))
    }));
    // redb moves pages in commits of its own, and reuses those of the earlier ones.
    let most = lists.iter().map(|(progress, ..)| progress).max();
    let newest = lists.iter().filter(|(progress, ..)| Some(progress) == most);
    let newest = newest.max_by_key(|(_, list, _)| readable_entries(pages, *list));
    let listed = newest.and_then(|(_, _, rows)| pages.last_key(*rows));
    // A root has the same last key as its last child, but at a greater depth.
    let branches = search.branches_of_rows.iter().filter_map(|rows| Some((pages.last_key(*rows)?, *rows)));
    let branch = branches.max_by(|one, other| one.0.cmp(&other.0));
    pages.corrects.set(true);

    let commit = newest.map(|(_, list, _)| Commit::read(pages, *list, path)).transpose()?.flatten();
    let has_more = match &branch {
        Some(((last, _), _)) => commit.is_none() || listed.is_none_or(|(listed, _)| listed < *last),
        None => commit.is_none() && !search.leaves_of_rows.is_empty(),
    };
    let unlisted = has_more.then(|| of_rows(pages, search, branch.map(|(_, rows)| rows).unwrap_or_default()));
    Ok(unlisted.into_iter().chain(commit.map(|commit| Commit { is_searched: true, ..commit })).collect())
}

/// Nothing shows whether `rows` was the whole tree, so it gets holes at its sides. It may be empty.
fn of_rows(pages: &Rc<Pages>, search: &Search, rows: Tree) -> Commit {
    let last = pages.last_key(rows).and_then(|(key, _)| parse_row_key(&key));
    let has_later = search.leaves_of_rows.iter().any(|leaf| Some(leaf.last) > last);
    let first = pages.walk(rows, &mut |item: Item<'_>| match item {
        Item::Pair(key, _) => parse_row_key(key).map_or(Ok(()), Err),
        Item::Hole(_) => Ok(()),
    });
    let before = first.err().filter(|first| *first > FIRST_REVISION).map(preceding);
    let lost = |bucket| (bucket, Table { holes: vec![Hole::default()], ..Table::default() });
    let dictionaries = search.leaves_of_dictionaries.iter().flat_map(|leaf| Table::read(pages, *leaf).dictionaries());
    Commit {
        is_searched: true,
        pages: pages.clone(),
        rows,
        sides: [
            before.map(|before| Hole { after: None, up_to: Some(before), depth: 0 }),
            has_later.then_some(Hole { after: last, up_to: None, depth: 0 }),
        ],
        dictionaries: dictionaries.collect(),
        buckets: Bucket::EVERY.map(lost).into(),
        loose: OnceCell::new(),
    }
}

/// The number of readable entries in all tables of a list.
fn readable_entries(pages: &Pages, list: Tree) -> u64 {
    let mut count = 0;
    for tree in Table::read(pages, list).entries.values().filter_map(|table| Tree::of_table(table)) {
        let Ok(()) = pages.walk(tree, &mut |item: Item<'_>| {
            count += u64::from(matches!(item, Item::Pair(..)));
            Ok::<(), Infallible>(())
        });
    }
    count
}

fn preceding(Revision { main, sub }: Revision) -> Revision {
    if sub > 0 { Revision { main, sub: sub - 1 } } else { Revision { main: main - 1, sub: i64::MAX } }
}
