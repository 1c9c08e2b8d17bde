//! `defrag`: defragments the stores of the endpoints, one after the other. This returns unused space in a store to
//! the file system.

use std::time::Instant;

use lockstep_host::golang::format_duration;

use super::endpoint::endpoints;
use super::offline;
use super::snapshot::path_of;
use crate::client::{Client, block_on};
use crate::flags::{Flag, Kind, flag};
use crate::{Context, Failure, code, emit, missing, say_error};

pub(crate) static FLAGS: &[Flag] = &[
    flag("data-dir", Kind::Text, "", "defragment the data directory of a stopped member, instead of the endpoints"),
    flag("wal-dir", Kind::Text, "", "the directory of its log (within the data directory by default)"),
];

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let given = |name: &str| Some(flags.bytes(name)).filter(|dir| !dir.is_empty()).map(path_of);
    if let Some(dir) = given("data-dir") {
        if context.program == "etcdctl" {
            say_error("Use `etcdutl defrag` instead. The --data-dir is going to be decomissioned in v3.6.\n");
        }
        offline::wait_for(flags, &dir)?;
        return offline::defrag(&dir, given("wal-dir").as_deref());
    }
    if context.program == "etcdutl" {
        return Err(Failure::new(code::ERROR, "required flag(s) \"data-dir\" not set"));
    }
    let mut client = Client::open(context)?;
    let mut failed = false;
    for endpoint in endpoints(context, &mut client.settings)? {
        let start = Instant::now();
        let done = block_on(client.defragment_until(client.deadline(), &endpoint));
        let took = format_duration(start.elapsed().as_nanos() as i64);
        match done {
            Ok(_) => emit(format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n").as_bytes()),
            Err(why) => {
                failed = true;
                missing::say(&endpoint, &format!("Failed to defragment etcd member[{endpoint}]. took {took}. ({why})"));
            }
        }
    }
    if failed { Err(Failure::silent(code::ERROR)) } else { Ok(()) }
}
