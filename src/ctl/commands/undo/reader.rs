//! The one reader of `get`, `du`, `history`, `diff` and `undo`: the cluster, or with `--source` a snapshot or an
//! archive. These two are loaded into a temporary store, so no server is needed, and values stay on the disk.

use std::fmt::Display;
use std::thread;

use lockstep_core::interop::store::{self, Everything};
use lockstep_core::member::archive::catalog::Target;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;

use super::archived::Archived;
use super::commands::word;
use crate::client::Client;
use crate::commands::snapshot::{check_digest_of, failed, path_of};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::Snapshot;
use crate::offline::archive::draft::with_temporary_draft;
use crate::offline::file::Watched;
use crate::offline::replay::Replay;
use crate::progress::Stages;
use crate::{Context, Failure, code, say_error};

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
        let skips_digest = flags.bool("skip-hash-check");
        let verify = |snapshot: &Snapshot| {
            if skips_digest {
                return Ok(());
            }
            if snapshot.is_bare() {
                say_error(&format!("Warning: {} has no digest, so damage in it can go unnoticed.", word(place)));
            }
            check_digest_of(snapshot)
        };
        let store = load(name, place, verify, &mut Stages::default())?;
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

/// Loads the snapshot that the flag `name` names into a temporary store. Meanwhile, `verify` reads the same open file.
pub(super) fn load(
    name: &str,
    file: &[u8],
    verify: impl FnOnce(&Snapshot) -> Result<(), Failure> + Send,
    stages: &mut Stages,
) -> Result<Replay, Failure> {
    let unreadable = |why: &dyn Display| failed(format!("--{name} {}: {why}", word(file)));
    let snapshot = &Snapshot::open(&path_of(file), "open").map_err(|why| unreadable(&why))?;
    let of = snapshot.database_bytes();
    let mut report = |bytes| stages.share("loading", bytes, of);
    let (loaded, verified) = thread::scope(|scope| {
        let verifying = scope.spawn(|| verify(snapshot));
        let loaded = with_temporary_draft(&std::env::temp_dir(), |disk| {
            store::load(&disk, "db", Watched::new(snapshot, &mut report), of, &mut Everything)?;
            Ok(Replay::open_written(disk, "db")?)
        });
        (loaded, verifying.join().expect("verifying a digest does not panic"))
    });
    // A change explains any other error.
    snapshot.check_unchanged().map_err(failed)?;
    let store = loaded.map_err(|why| unreadable(&why))?;
    verified.map(|()| store)
}
