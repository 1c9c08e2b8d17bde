//! `hashkv`, `verify`, and `defrag --data-dir`: etcdutl's commands for the files of a stopped member.

use std::path::Path;
use std::time::{Duration, Instant};

use lockstep_host::golang::human_bytes;

use super::snapshot::{ANY_DIGEST, failed, path_of, read_verified};
use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::inspect::is_in_use;
use crate::offline::maintain;
use crate::{Context, Failure, code, emit, say_error};

pub(crate) static HASHKV_FLAGS: &[Flag] = &[
    flag("rev", Kind::Int, "0", "maximum revision to hash (default: latest revision)"),
    flag("data-dir", Kind::Text, "", "hash the data directory of a stopped member, instead of a file"),
    ANY_DIGEST,
];
pub(crate) static HASHKV_LONG: &str = "The file is a snapshot, the database of a stopped etcd, or a store of lockstepd.
With --write-out=simple it is a line of comma-separated items: hash, hash revision, compact revision.
";
pub(crate) static VERIFY_FLAGS: &[Flag] = &[
    flag("data-dir", Kind::Text, "", "the data directory of a stopped member"),
    flag("wal-dir", Kind::Text, "", "the directory of its log (within the data directory by default)"),
];
pub(crate) static VERIFY_LONG: &str = "Reads every page of the store and every record of the log; changes nothing.
";

/// With `--timeout`, which only `etcdutl` has, waits until no server uses the files, or until the timeout (0: no
/// limit). Afterwards, or without `--timeout`, the command refuses files that a server uses.
pub(crate) fn wait_for(flags: &Flags, path: &Path) -> Result<(), Failure> {
    if !flags.changed("timeout") {
        return Ok(());
    }
    let limit = Duration::from_nanos(flags.duration("timeout").max(0) as u64);
    let start = Instant::now();
    while is_in_use(path) && (limit.is_zero() || start.elapsed() < limit) {
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

pub(crate) fn hashkv(context: &mut Context) -> Result<(), Failure> {
    context.printer.choose(&context.flags.text("write-out"), false)?;
    let flags = &context.flags;
    let revision = flags.int("rev");
    if let Some(path) = flags.args.first().map(Vec::as_slice).or(Some(flags.bytes("data-dir"))) {
        wait_for(flags, &path_of(path))?;
    }
    let hash = match (flags.bytes("data-dir"), flags.args.as_slice()) {
        (b"", [file]) => {
            let path = path_of(file);
            read_verified(flags, &path, || maintain::hash_kv_of_file(&path, revision).map_err(failed))?
        }
        (dir, []) if !dir.is_empty() => maintain::hash_kv_of_dir(&path_of(dir), revision).map_err(failed)?,
        (_, args) => {
            let text = format!("accepts 1 arg(s), received {}; or use --data-dir", args.len());
            return Err(Failure::new(code::ERROR, text));
        }
    };
    context.printer.hash_kv_of_file(&hash)
}

pub fn verify(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let given = |name: &str| Some(flags.bytes(name)).filter(|dir| !dir.is_empty()).map(path_of);
    let Some(data_dir) = given("data-dir") else {
        return Err(Failure::new(code::BAD_ARGS, "verify requires --data-dir"));
    };
    wait_for(flags, &data_dir)?;
    let found = maintain::verify(&data_dir, given("wal-dir").as_deref()).map_err(failed)?;
    if let Some(torn) = &found.torn {
        say_error(&format!("{torn}: it is truncated at the next start"));
    }
    let text = format!(
        "member {:x} of cluster {:x}\nstore: revision {}, {}, {} keys, entry {} applied; every page is valid\nlog: \
         entries {} to {}, committed up to {} at least; every record is valid\n",
        found.member_id,
        found.cluster_id,
        found.revision,
        compaction(found.compact_revision),
        found.keys,
        found.consistent_index,
        found.first_index,
        found.last_index,
        found.commit
    );
    emit(text.as_bytes());
    Ok(())
}

/// Describes the compact revision, which is -1 in a store that was never compacted.
pub fn compaction(revision: i64) -> String {
    match revision {
        ..=0 => "never compacted".to_owned(),
        revision => format!("compacted up to {revision}"),
    }
}

/// Runs `defrag --data-dir`.
pub(crate) fn defrag(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), Failure> {
    let shown = data_dir.display();
    match maintain::defrag(data_dir, wal_dir) {
        Ok((before, after)) => {
            let (before, after) = (human_bytes(before), human_bytes(after));
            say_error(&format!("Finished defragmenting data[{shown}]: {before} before, {after} after"));
            Ok(())
        }
        Err(error) => Err(failed(format!("Failed to defragment etcd data[{shown}] ({error})"))),
    }
}
