//! `import`: converts the data directory of a stopped etcd to a data directory of Lockstep, for the same member of
//! the same cluster. With `--check`, looks at a running cluster instead: see [`import_check`]. With `--prepare`, does
//! the long part of an import while the etcd still runs: see [`import_prepare`].

use super::offline::compaction;
use super::snapshot::{failed, path_of};
use super::{doctor, import_check, import_prepare, in_place};
use crate::flags::{Flag, Kind, flag};
use crate::offline::import::{self, Converted, Event, Request};
use crate::offline::interrupt;
use crate::offline::swap::Program;
use crate::progress::Flow;
use crate::{Context, Failure, code, emit, say_error};

pub(crate) static FLAGS: &[Flag] = &[
    flag("from-etcd", Kind::Text, "", "the data directory of the stopped etcd, which is only read"),
    flag("from-wal-dir", Kind::Text, "", "the directory of its log (within its data directory by default)"),
    flag("data-dir", Kind::Text, "", "the data directory to make"),
    flag("wal-dir", Kind::Text, "", "the directory of the log to make (within the data directory by default)"),
    flag("ignore-v2-keys", Kind::Bool, "false", "leave out the keys, users and roles of the v2 API"),
    in_place::DELETE_OLD,
    flag("prepare", Kind::Bool, "false", "convert the data of a running etcd, to shorten the import of its directory"),
    flag("check", Kind::Bool, "false", "import nothing, and check whether the running cluster can be imported"),
];
pub(crate) static LONG: &str =
    "Keeps ids, members, revisions, leases and the raft state: start lockstepd with the flags that
etcd had, and this --data-dir. The data directory of etcd is not changed, unless it is also the --data-dir. Then it is
converted in place, and the command may be repeated.

A cluster of etcd 3.5 or later keeps running if its members are replaced one after the other. Before the first member,
and after each of them, this shows the next step, and whether all members have the same data:
$ lockstepctl --endpoints {urls} import --check
It changes nothing. With --data-dir, it also checks the free space there. It finds protection without effect on the
command lines of the etcds; `pki check` finds it in variables and configuration files.

The import of a large database takes a minute or more. To shorten that to seconds, run this on the member's machine
while its etcd still runs, then stop the etcd and import its directory with the same --data-dir:
$ lockstepctl --endpoints {url} import --prepare --data-dir {dir}
";

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let refused = |text: &str| Failure::new(code::BAD_ARGS, text);
    if !flags.args.is_empty() {
        return Err(refused("import takes no arguments: use --from-etcd and --data-dir"));
    }
    if flags.bool("check") {
        return import_check::run(context);
    }
    if flags.bool("prepare") {
        return import_prepare::run(context);
    }
    interrupt::obey_as_process_1();
    let given = |name: &str| Some(flags.bytes(name)).filter(|dir| !dir.is_empty()).map(path_of);
    let request = Request {
        from: given("from-etcd").ok_or_else(|| refused("import requires --from-etcd"))?,
        from_wal_dir: given("from-wal-dir"),
        data_dir: given("data-dir").ok_or_else(|| refused("import requires --data-dir"))?,
        wal_dir: given("wal-dir"),
        ignore_v2_keys: flags.bool("ignore-v2-keys"),
    };
    let mut loading: Option<Flow> = None;
    let mut say = |event: Event<'_>| match event {
        Event::Loading { bytes, of } => loading.get_or_insert_with(|| Flow::new(of)).at(bytes),
        Event::Note(note) => say_error(note),
        Event::Loaded { rows, revision, consistent_index } => {
            loading.take().into_iter().for_each(Flow::finish);
            say_error(&format!(
                "loaded {rows} rows up to revision {revision}, which log entry {consistent_index} has produced"
            ));
        }
    };
    let logs = [request.from_wal_dir.as_deref(), request.wal_dir.as_deref()];
    let place = in_place::place(flags, [&request.from, &request.data_dir], logs)?;
    let made = match &place {
        None => import::import(&request, &mut say),
        Some(place) => {
            let Some(_lock) = in_place::begin(flags, place, Program::Lockstep)? else { return Ok(()) };
            import::in_place(place, request.ignore_v2_keys, &mut say).and_then(Converted::commit)
        }
    };
    let made = made.map_err(|why| failed(doctor::aimed_at(&why.to_string(), &request.from, logs[0])))?;
    let text = format!(
        "Imported member {:x} of cluster {:x}\nrevision {}, {}, hash {}\nentry {} applied, {} more in the log\n",
        made.member_id,
        made.cluster_id,
        made.revision,
        compaction(made.compact_revision),
        made.hash,
        made.committed,
        made.last - made.committed
    );
    emit(text.as_bytes());
    if made.v2_nodes > 0 {
        emit(format!("{} keys and directories of the v2 API\n", made.v2_nodes).as_bytes());
    }
    if let Some(place) = &place {
        in_place::finish(flags, place, Program::Etcd)?;
    }
    Ok(())
}
