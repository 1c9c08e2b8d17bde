//! `import --check`: whether a running cluster can move from etcd to Lockstep one member at a time, and whether all
//! members have the same data. Operators run it before the first member is exchanged, and again after each member.
//! It changes nothing in the cluster.
//!
//! ```text
//! survey    asks every member what it runs and how it is
//! hashes    compares the members' data at one revision
//! verdict   what stands in the way, and the next step
//! report    the output
//! ```

mod hashes;
mod report;
mod survey;
mod verdict;

use std::path::{Path, PathBuf};
use std::time::Duration;

use lockstep_host::os::disk::free_bytes;

use self::survey::Users;
pub(super) use self::survey::explain_denial;
pub(super) use self::verdict::SAFE_TO_KILL;
use self::verdict::judge;
use super::snapshot::path_of;
use crate::client::{Settings, block_on};
use crate::flags::Flags;
use crate::offline::prepared;
use crate::progress::waiting;
use crate::{Context, Failure, code};

/// The flags of `import` that `--check` does not accept.
const OF_AN_IMPORT: [&str; 5] = ["prepare", "from-etcd", "from-wal-dir", "wal-dir", "ignore-v2-keys"];
/// The time limit for hashing all data, unless the user has set another one. Large stores take minutes.
const HASH_LIMIT: Duration = Duration::from_secs(600);

pub(super) fn run(context: &mut Context) -> Result<(), Failure> {
    if let Some(name) = OF_AN_IMPORT.iter().find(|name| context.flags.changed(name)) {
        let text = format!("--check looks at a running cluster: use it without --{name}");
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    // The variables are not read yet. The next command would refuse flags that repeat them.
    let access = access(&context.flags);
    let mut settings = Settings::read(context)?;
    if !context.flags.bool("debug") {
        // The report says what is wrong with an endpoint.
        settings.report = |_| ();
    }
    let limit = if context.flags.changed("command-timeout") { settings.command_timeout } else { HASH_LIMIT };
    let room = Some(context.flags.bytes("data-dir")).filter(|dir| !dir.is_empty()).map(|dir| room(path_of(dir)));
    let (cluster, compared) = block_on(async {
        let cluster = waiting("asking the members", survey::survey(&mut settings, &context.flags)).await?;
        let compared = match &cluster.users {
            Users::Denied(_) => None,
            _ => waiting("comparing the data of the members", hashes::compare(&settings, &cluster, limit)).await,
        };
        Ok::<_, Failure>((cluster, compared))
    })?;
    let verdict = judge(&cluster, compared.as_ref(), room.transpose()?.as_ref());
    report::print(&context.printer, &access, &cluster, compared.as_ref(), &verdict)?;
    if verdict.is_ready() { Ok(()) } else { Err(Failure::silent(code::ERROR)) }
}

/// The flags for certificates and the user as they were given, for the next command. It asks for the password.
fn access(flags: &Flags) -> String {
    let user = flags.text("user");
    let user = user.split_once(':').map_or(user.as_str(), |(name, _)| name).to_owned();
    let given = ["cacert", "cert", "key"].map(|name| (name, flags.text(name))).into_iter().chain([("user", user)]);
    let given = given.filter(|(_, value)| !value.is_empty());
    given.map(|(name, value)| format!(" --{name}={}", shell_word(&value))).collect()
}

/// The text as one word of a command line.
pub(super) fn shell_word(text: &str) -> String {
    match text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+:@%,=".contains(c)) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// The free space for the directory that an import on this machine would make.
#[derive(Debug)]
pub(super) struct Room {
    pub dir: PathBuf,
    pub free_bytes: u64,
    /// Why an import would refuse the directory, if it would.
    pub usable: Result<(), String>,
}

fn room(dir: PathBuf) -> Result<Room, Failure> {
    Ok(Room { free_bytes: free_for(&dir)?, usable: prepared::check(&dir).map_err(|why| why.to_string()), dir })
}

/// The free bytes for a directory that may not exist yet.
pub(super) fn free_for(dir: &Path) -> Result<u64, Failure> {
    let exists = |dir: &&Path| !dir.as_os_str().is_empty() && dir.exists();
    let existing = dir.ancestors().find(exists).unwrap_or(Path::new("."));
    free_bytes(existing)
        .map_err(|error| Failure::new(code::ERROR, format!("the free space of {}: {error}", existing.display())))
}
