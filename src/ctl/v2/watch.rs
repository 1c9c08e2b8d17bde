//! `watch` and `exec-watch`.

use super::client::{Client, Limit, Retry};
use super::flags::{Values, is_flag};
use super::http::Request;
use super::keys::{key, path};
use super::node::Response;
use super::{Call, Exit, code};
use crate::client::runtime;
use crate::exec::{self, Variables};
use crate::{emit_live, say_error, say_error_bytes};

pub(super) fn watch(call: &Call) -> Result<(), Exit> {
    let client = Client::open(call)?;
    let mut changes = Changes::of(call, client, key(call)?);
    loop {
        let change = changes.next()?;
        if change.node.dir {
            continue;
        }
        if call.flags.is("recursive") {
            emit_live(format!("[{}] {}\n", change.action, change.node.key).as_bytes());
        }
        change.print(&call.output());
        if !call.flags.is("forever") {
            return Ok(());
        }
    }
}

/// Runs a command at each change, and does not wait for its end.
pub(super) fn exec_watch(call: &Call) -> Result<(), Exit> {
    let client = Client::open(call)?;
    let Some((key, command)) = call.args.split_first().filter(|(_, command)| !command.is_empty()) else {
        return Err(Exit::error(code::ERROR, "key and command to exec required"));
    };
    let mut changes = Changes::of(call, client, key);
    loop {
        let Response { action, node, .. } = changes.next()?;
        if node.dir {
            say_error(&format!("Ignored dir {} change", node.key));
            continue;
        }
        let command = command.to_vec();
        let variables = vec![
            ("ETCD_WATCH_ACTION", action),
            ("ETCD_WATCH_MODIFIED_INDEX", node.modified_index.to_string()),
            ("ETCD_WATCH_KEY", node.key),
            ("ETCD_WATCH_VALUE", node.value),
        ];
        runtime().spawn(async move {
            let ended = exec::run(&command, variables, Variables::Replace).await;
            if let Err(exec::Ended { text, code: None }) = ended {
                say_error_bytes(text.as_bytes());
                std::process::exit(1);
            }
        });
    }
}

/// Reads the command line of `exec-watch`. Flags stand before and after the key; everything from the command on belongs
/// to the command.
///
/// etcdctl takes some of these lines for others: it may watch the last word, and run the key as the command.
pub(super) fn parse(flags: &mut Values, args: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, String> {
    let mut words = flags.parse(args)?;
    if words.len() < 2 {
        return Ok(words);
    }
    let key = words.remove(0);
    if words[0] == b"--" || is_flag(flags.known(), &words[0]) {
        words = flags.parse(&words)?;
    } else if words[0].starts_with(b"--") && !words.iter().any(|word| word == b"--") {
        // No program has such a name, so a space is missing: `--sh -c ls` means `-- sh -c ls`.
        words[0].drain(..2);
    } else if words[0].starts_with(b"-") {
        flags.parse(&words)?;
    }
    words.insert(0, key);
    Ok(words)
}

/// The changes of a key, one after the other.
struct Changes {
    client: Client,
    request: Request,
}

impl Changes {
    /// From now on, the program ends without an error when the user presses Ctrl-C.
    fn of(call: &Call, client: Client, key: &[u8]) -> Changes {
        let mut request = Request::new("GET", path(key));
        let after = call.flags.number("after-index") as u64;
        let first = if after == 0 { 0 } else { after.wrapping_add(1) };
        request.is_watch = true;
        request.query.extend([
            ("wait", b"true".to_vec()),
            ("waitIndex", first.to_string().into()),
            ("recursive", call.flags.is("recursive").to_string().into()),
        ]);
        end_on_interrupt();
        Changes { client, request }
    }

    fn next(&mut self) -> Result<Response, Exit> {
        loop {
            let response = self.client.send(&self.request, Retry::All, Limit::None);
            let change = response.and_then(|response| Response::read(&response));
            // Without a change, the server has only ended the request.
            if let Some(change) = change.map_err(|error| Exit::request(code::SERVER_ERROR, &error))? {
                self.request.query.insert("waitIndex", (change.node.modified_index + 1).to_string().into());
                return Ok(change);
            }
        }
    }
}

/// Makes SIGINT end the program with exit code 0.
pub(super) fn end_on_interrupt() {
    extern "C" fn end(_: libc::c_int) {
        // SAFETY: the call is safe in a signal handler. All output has been flushed.
        unsafe { libc::_exit(0) };
    }
    // SAFETY: `signal` may be called at any time, and the handler calls only a function that is safe there.
    unsafe { libc::signal(libc::SIGINT, end as *const () as libc::sighandler_t) };
}
