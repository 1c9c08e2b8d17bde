//! `migrate`. By the names `lockstepctl` and `etcdctl`, it does what the command of etcdctl 3.4 does: it copies the
//! keys of the v2 API to the v3 API. By the name `etcdutl`, it is the command of etcdutl, which prepares a data
//! directory for another release of etcd.

use super::offline::wait_for;
use super::snapshot::{failed, log, path_of};
use crate::flags::{Flag, Kind, flag};
use crate::offline::migrate::{self, Error, Request, migrate};
use crate::offline::transformer;
use crate::progress::Flow;
use crate::{Context, Failure, code, emit, say_error};

pub(crate) static FLAGS: &[Flag] = &[
    flag("data-dir", Kind::Text, "", "the data directory of the stopped member"),
    flag("wal-dir", Kind::Text, "", "the directory of its log (within the data directory by default)"),
    flag("no-ttl", Kind::Bool, "false", "leave out keys with a TTL"),
    flag("cluster-state", Kind::Text, "", "the state that all members must have; without it, the command prints it"),
    flag("transformer", Kind::Text, "", "a program that makes the keys of the v3 API"),
];
pub(crate) static LONG: &str = "Keys keep their names and values. A key with a TTL stays until it is deleted.
In a cluster, stop everything that writes, then all members, and migrate each one with the same --cluster-state.
The command can be repeated after more changes in the v2 API.
";
pub(crate) static VERSION_FLAGS: &[Flag] = &[
    flag("data-dir", Kind::Text, "", "the data directory of the stopped member"),
    flag("target-version", Kind::Text, "", "the version of etcd to prepare for: 3.5, 3.6 or 3.7"),
    flag("force", Kind::Bool, "false", "accept other versions, too"),
];
pub(crate) static VERSION_LONG: &str =
    "A data directory of lockstepd is the same for all versions, and so are its snapshots.
So the command only checks the directory.
";

pub(crate) fn run(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let given = |name: &str| Some(flags.bytes(name)).filter(|path| !path.is_empty()).map(path_of);
    let Some(data_dir) = given("data-dir") else {
        return Err(Failure::new(code::BAD_ARGS, "migrate requires --data-dir"));
    };
    let cluster_state = Some(flags.text("cluster-state")).filter(|state| !state.is_empty());
    let request = Request { data_dir, wal_dir: given("wal-dir"), skip_ttl: flags.bool("no-ttl"), cluster_state };
    let program = given("transformer");
    if program.is_none() {
        emit(b"using default transformer\n");
    }
    let mut copying: Option<Flow> = None;
    let done = migrate(
        &request,
        &mut |items| match &program {
            Some(program) => transformer::run(program, items),
            None => migrate::transform(items),
        },
        &mut |bytes, of| copying.get_or_insert_with(|| Flow::new(of)).at(bytes),
    );
    copying.into_iter().for_each(Flow::finish);
    let done = match done {
        Err(Error::Transform(why)) => {
            emit(b"failed to transform keys\n");
            return Err(Failure::new(code::ERROR, why));
        }
        done => done.map_err(failed)?,
    };
    if done.nodes == 0 {
        emit(b"no v2 keys to migrate\n");
        return Ok(());
    }
    if done.with_ttl > 0 && done.written > 0 {
        say_error(&format!("{} keys had a TTL: they now stay until they are deleted", done.with_ttl));
    }
    say_error(&format!(
        "{} keys written, entry {} applied, revision {}, hash {}",
        done.written, done.applied, done.revision, done.hash
    ));
    emit(b"finished transforming keys\n");
    Ok(())
}

/// The highest minor version of etcd 3 that etcdutl knows.
const NEWEST_MINOR: u64 = 7;

pub(crate) fn to_version(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let missing: Vec<String> = ["data-dir", "target-version"]
        .into_iter()
        .filter(|name| !flags.changed(name))
        .map(|name| format!("\"{name}\""))
        .collect();
    if !missing.is_empty() {
        return Err(Failure::new(code::ERROR, format!("required flag(s) {} not set", missing.join(", "))));
    }
    let (major, minor) = version(&flags.text("target-version")).map_err(|why| Failure::new(code::BAD_ARGS, why))?;
    let data_dir = path_of(flags.bytes("data-dir"));
    wait_for(flags, &data_dir)?;
    migrate::check(&data_dir).map_err(failed)?;
    if !flags.bool("force") {
        let refused = |why: String| Err(failed(format!("cannot create migration plan: {why}")));
        if major != 3 {
            return refused("changing major storage version is not supported".to_owned());
        }
        if minor > NEWEST_MINOR {
            return refused(format!("version \"{major}.{}.0\" is not supported", NEWEST_MINOR + 1));
        }
    }
    let version = format!(r#","storage-version":"{major}.{minor}""#);
    log("etcdutl/migrate_command.go:138", "storage version up-to-date", &version);
    Ok(())
}

/// Parses `X.Y`. The errors are those of etcdutl.
fn version(text: &str) -> Result<(u64, u64), String> {
    let Some((major, minor)) = text.split_once('.').filter(|(_, minor)| !minor.contains('.')) else {
        return Err(format!("wrong target version format, expected \"X.Y\", got {text:?}"));
    };
    let number = |part: &str| {
        let why = |_| format!("failed to parse target version: strconv.ParseInt: parsing {part:?}: invalid syntax");
        part.parse::<u64>().map_err(why)
    };
    let version = (number(major)?, number(minor)?);
    match version < (3, 5) {
        true => Err(format!("target version \"{major}.{minor}\" not supported. Minimal \"3.5\"")),
        false => Ok(version),
    }
}
