//! `del`: deletes a key, a range or a prefix.

use std::time::Duration;

use lockstep_host::golang::quote;
use lockstep_proto::etcdserverpb::DeleteRangeRequest;

use super::widen;
use crate::client::Client;
use crate::flags::{Flag, Flags, Kind, flag};
use crate::{Context, Failure, code, say_error};

pub static FLAGS: &[Flag] = &[
    flag("prefix", Kind::Bool, "false", "delete every key that begins with the given one"),
    flag("prev-kv", Kind::Bool, "false", "return the deleted key-value pairs"),
    flag("from-key", Kind::Bool, "false", "delete every key from the given one on, in byte order"),
    flag("range", Kind::Bool, "false", "delete a range of keys without a delay of two seconds"),
];

/// Users who meant two keys, and not the range between them, can interrupt the command during this time.
const TIME_TO_CANCEL: Duration = Duration::from_secs(2);

pub fn run(context: &mut Context) -> Result<(), Failure> {
    let request = request(&context.flags)?;
    if let ([key, end], false) = (context.flags.args.as_slice(), context.flags.bool("range")) {
        say_error(&format!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to \
             cancel. You can provide `--range` flag to avoid the delay.",
            quote(key),
            quote(end)
        ));
        std::thread::sleep(TIME_TO_CANCEL);
    }
    let response = Client::open(context)?.delete_range(request)?;
    context.printer.delete_range(&response)
}

/// Builds the request from flags and arguments.
pub fn request(flags: &Flags) -> Result<DeleteRangeRequest, Failure> {
    let fail = |text: &str| Err(Failure::new(code::BAD_ARGS, text));
    let (key, end) = match flags.args.as_slice() {
        [key] => (key, None),
        [key, end] => (key, Some(end.as_slice())),
        _ => return fail("del command needs one argument as key and an optional argument as range_end"),
    };
    let (prefix, from_key) = (flags.bool("prefix"), flags.bool("from-key"));
    if prefix && from_key {
        return fail("`--prefix` and `--from-key` cannot be set at the same time, choose one");
    }
    if end.is_some() && (prefix || from_key) {
        return fail("too many arguments, only accept one argument when `--prefix` or `--from-key` is set");
    }
    let (key, range_end) = widen(key, end, prefix, from_key);
    Ok(DeleteRangeRequest { key, range_end, prev_kv: flags.bool("prev-kv") })
}
