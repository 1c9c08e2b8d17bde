//! `export`: converts the data directory of a stopped member to one of etcd, for the same member of the same cluster.

use lockstep_core::member::membership::version::Version;
use lockstep_host::golang::human_bytes;

use super::in_place;
use super::offline::compaction;
use super::snapshot::{failed, path_of};
use crate::flags::{Flag, Kind, flag};
use crate::offline::export::{self, Request};
use crate::offline::interrupt;
use crate::offline::swap::Program;
use crate::progress::Flow;
use crate::{Context, Failure, code, emit, say_error};

/// A smaller database fits every quota that is of any use.
const NOTABLE_BYTES: u64 = 512 << 10;

pub(crate) static FLAGS: &[Flag] = &[
    flag("data-dir", Kind::Text, "", "the data directory of the stopped lockstepd, which is only read"),
    flag("wal-dir", Kind::Text, "", "the directory of its log (within its data directory by default)"),
    flag("to-etcd", Kind::Text, "", "the data directory to make"),
    flag("to-wal-dir", Kind::Text, "", "the directory of the log to make (within the data directory by default)"),
    flag("etcd-version", Kind::Text, "", "refuse if an etcd of this version could not start, for example 3.6"),
    flag("ignore-v2-keys", Kind::Bool, "false", "leave out the keys, users and roles of the v2 API"),
    in_place::DELETE_OLD,
];
pub(crate) static LONG: &str =
    "Keeps ids, members, revisions, leases and the raft state: start etcd with the flags that
lockstepd had, and --data-dir={the --to-etcd directory}. The members of a cluster can be exported one at a time, while
the others run. Never start lockstepd with the old directory again: it would forget what the etcd has acknowledged.

If --to-etcd is the --data-dir, it is converted in place, and the command may be repeated.
";

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let refused = |text: &str| Failure::new(code::BAD_ARGS, text);
    if !flags.args.is_empty() {
        return Err(refused("export takes no arguments: use --data-dir and --to-etcd"));
    }
    interrupt::obey_as_process_1();
    let given = |name: &str| Some(flags.bytes(name)).filter(|dir| !dir.is_empty()).map(path_of);
    let version = flags.text("etcd-version");
    let release = Version::parse_target(&version);
    if release.is_none() && !version.is_empty() {
        return Err(refused(&format!("--etcd-version {version:?} is not a version such as 3.6")));
    }
    let request = Request {
        data_dir: given("data-dir").ok_or_else(|| refused("export requires --data-dir"))?,
        wal_dir: given("wal-dir"),
        to: given("to-etcd").ok_or_else(|| refused("export requires --to-etcd"))?,
        to_wal_dir: given("to-wal-dir"),
        release,
        ignore_v2_keys: flags.bool("ignore-v2-keys"),
    };
    let mut writing: Option<Flow> = None;
    let mut database_bytes = 0;
    let mut report = |bytes, of| {
        database_bytes = of;
        writing.get_or_insert_with(|| Flow::new(of)).at(bytes);
    };
    let logs = [request.wal_dir.as_deref(), request.to_wal_dir.as_deref()];
    let place = in_place::place(flags, [&request.data_dir, &request.to], logs)?;
    let made = match &place {
        None => export::beside(&request, &mut report),
        // The export takes the lock again.
        Some(place) if in_place::begin(flags, place, Program::Etcd)?.is_none() => return Ok(()),
        Some(place) => export::in_place(
            place,
            &Request { wal_dir: place.wal_dir.clone(), ..request },
            in_place::say_deleted,
            &mut report,
        ),
    };
    writing.into_iter().for_each(Flow::finish);
    let (made, learners) = made.map_err(failed)?;
    let which = if made.has_v2_keys { "the only release with the v2 API" } else { "or later" };
    let text = format!(
        "Exported member {:x} of cluster {:x}\nrevision {}, {}, hash {}\nentry {} applied, {} more in the log\nfor \
         etcd {}, {which}\n",
        made.member_id,
        made.cluster_id,
        made.revision,
        compaction(made.compact_revision),
        made.hash,
        made.applied,
        made.last - made.applied,
        made.oldest.short(),
    );
    emit(text.as_bytes());
    if let Some(place) = &place {
        in_place::finish(flags, place, Program::Lockstep)?;
    }
    if learners > 1 {
        say_error(&format!(
            "Warning: etcd counts replicas as learners. From 3.6 on, start it with --max-learners={learners} or more."
        ));
    }
    // The data directory does not record the member's quota.
    if database_bytes >= NOTABLE_BYTES {
        say_error(&format!(
            "Warning: etcd counts {} ({database_bytes} bytes) against its quota, which can be twice what lockstepd \
             counted. Start it with a --quota-backend-bytes well above that (the default is 2 GiB), or it raises \
             NOSPACE for the whole cluster.",
            human_bytes(database_bytes)
        ));
    }
    Ok(())
}
