//! The one reader of `get`, `du`, `history`, `diff` and `undo`: the cluster, or with `--source` a snapshot or an
//! archive. These two are loaded into a temporary store, so no server is needed, and values stay on the disk.

use lockstep_core::interop::store::{self, Everything};
use lockstep_core::member::archive::catalog::Target;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;

use super::archived::Archived;
use super::commands::word;
use crate::client::Client;
use crate::commands::snapshot::{check_digest, failed, path_of};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::Snapshot;
use crate::offline::archive::Scratch;
use crate::offline::archive::draft::with_draft;
use crate::offline::file::Watched;
use crate::offline::interrupt::Deferred;
use crate::offline::replay::Replay;
use crate::progress::Stages;
use crate::{Context, Failure, code};

pub(crate) const SOURCE: Flag =
    flag("source", Kind::Text, "", "read this snapshot file, of Lockstep or etcd, or this archive (URL or folder)");

pub(crate) enum Reader {
    Cluster(Box<Client>),
    Stored(Stored),
}

/// Only the commands of this folder look inside.
pub(crate) enum Stored {
    Snapshot(Box<Replay>),
    Archive(Box<Archived>),
}

impl Reader {
    /// `alias` is the command's other name for `--source`.
    pub(crate) fn open(context: &mut Context, alias: &'static str) -> Result<Reader, Failure> {
        let Some(name) = given(&context.flags, alias)? else {
            return Ok(Reader::Cluster(Box::new(Client::open(context)?)));
        };
        let (flags, place) = (&context.flags, context.flags.bytes(name));
        context.printer.choose(&flags.text("write-out"), flags.bool("hex"))?;
        if name == "archive-url" || is_archive(place) {
            return Ok(Reader::Stored(Stored::Archive(Box::new(Archived::open(flags, place)?))));
        }
        let snapshot = open(name, place)?;
        let store = load(&snapshot, &mut Stages::default());
        let store = store.map_err(|why| failed(format!("--{name} {}: {why}", word(place))))?;
        check_digest(flags, &path_of(place))?;
        Ok(Reader::Stored(Stored::Snapshot(Box::new(store))))
    }
}

impl Stored {
    /// Calls `read` with a view that has this revision, or the newest one for 0.
    pub(crate) fn read<T>(&self, revision: i64, read: impl FnOnce(&View) -> Result<T, Failure>) -> Result<T, Failure> {
        match self {
            Stored::Snapshot(store) => {
                let view = store.applier.view();
                Some(revision).filter(|revision| *revision > 0).map(|it| revision_in(&view, Some(it))).transpose()?;
                read(&view)
            }
            Stored::Archive(archive) => {
                let target = if revision > 0 { Target::Revision(revision) } else { Target::Newest };
                let store = archive.rebuild(&archive.plan(archive.named, target)?, &mut Stages::default())?;
                read(&store.applier.view())
            }
        }
    }
}

/// The name of the flag that names a source, if one does.
pub(super) fn given(flags: &Flags, alias: &'static str) -> Result<Option<&'static str>, Failure> {
    let refused = |text| Err(Failure::new(code::BAD_ARGS, text));
    match [SOURCE.name, alias].map(|name| flags.changed(name).then_some(name)) {
        [Some(one), Some(other)] if one != other => refused(format!("give one source: --{one}, or --{other}")),
        // That is what an unset variable in a script gives.
        [Some(name), _] if flags.bytes(name).is_empty() => refused(format!("--{name} must not be empty")),
        [one, other] => Ok(one.or(other)),
    }
}

pub(super) fn is_archive(place: &[u8]) -> bool {
    place.windows(3).any(|three| three == b"://") || path_of(place).is_dir()
}

/// A revision that a snapshot has; its newest one for `None`.
pub(super) fn revision_in(view: &View, revision: Option<i64>) -> Result<i64, Failure> {
    let (oldest, revision) = (view.compact_rev().max(1), revision.unwrap_or(view.rev()));
    match (oldest..=view.rev()).contains(&revision) {
        true => Ok(revision),
        false => Err(failed(format!("the snapshot has revisions {oldest} to {}, not {revision}", view.rev()))),
    }
}

/// `name` is that of the flag.
pub(super) fn open(name: &str, file: &[u8]) -> Result<Snapshot, Failure> {
    Snapshot::open(&path_of(file), "open").map_err(|why| failed(format!("--{name} {}: {why}", word(file))))
}

pub(super) fn load(snapshot: &Snapshot, stages: &mut Stages) -> Result<Replay, String> {
    let _signals = Deferred::begin();
    let scratch = Scratch::new(&std::env::temp_dir()).map_err(|why| why.to_string())?;
    let of = snapshot.database_bytes();
    let mut report = |bytes| stages.share("loading", bytes, of);
    let store = with_draft(&scratch.0, |disk| {
        store::load(&disk, "db", Watched::new(snapshot, &mut report), of, &mut Everything)?;
        Ok(Replay::open_written(disk, "db")?)
    });
    store.map_err(|why| why.to_string())
}
