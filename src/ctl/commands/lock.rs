//! `lock`: holds a named lock until a signal arrives, or while a command runs.

use std::time::Duration;

use lockstep_host::client::concurrency::Contender;
use lockstep_host::client::lease::{Session, TTL_DEFAULT_S};
use lockstep_host::golang::now_iso8601;

use crate::client::{Client, block_on};
use crate::exec::{self, Signals, StopOrder};
use crate::flags::{Flag, Kind, flag};
use crate::{Context, Failure, code, missing, say_error};

pub static FLAGS: &[Flag] =
    &[flag("ttl", Kind::Int, "10", "TTL of the lock's lease in seconds, after which a crashed holder loses the lock")];

pub(crate) static LONG: &str = "Waits for the lock, prints the key that holds it, and releases it on SIGINT or SIGTERM.

A command is run while the lock is held, with ETCD_LOCK_KEY and ETCD_LOCK_REV in its environment:

$ lock name -- sh -c 'echo \"$ETCD_LOCK_KEY\"'

If the lease is not renewed, the command and its descendants get SIGTERM a fifth of the TTL before it can end, and
SIGKILL at its end. If the key is deleted, SIGKILL follows after 0.5 s. The exit code is then 1.
";

/// A command gets SIGTERM when one of this many parts of the TTL is left.
const TTL_PARTS: u32 = 5;

pub fn run(context: &mut Context) -> Result<(), Failure> {
    if context.flags.args.is_empty() {
        let text = "lock takes a lock name argument and an optional command to execute";
        return Err(Failure::new(code::BAD_ARGS, text));
    }
    let client = Client::open(context)?;
    missing::announce_wait();
    block_on(hold(context, &client))
}

async fn hold(context: &mut Context, client: &Client) -> Result<(), Failure> {
    let (name, command) = context.flags.args.split_first().expect("there is a name");
    let ttl_s = context.flags.int("ttl");
    if ttl_s <= 0 {
        say_error(&format!(
            "{{\"level\":\"warn\",\"ts\":\"{}\",\"logger\":\"etcd-client\",\"caller\":\"concurrency/session.go:133\",\
             \"msg\":\"WithTTL(): TTL should be > 0, preserving current TTL\",\
             \"current-session-ttl\":{TTL_DEFAULT_S}}}",
            now_iso8601()
        ));
    }
    let ttl = Duration::from_secs(if ttl_s > 0 { ttl_s } else { TTL_DEFAULT_S } as u64);
    let notice = if command.is_empty() { Duration::ZERO } else { ttl / TTL_PARTS };
    let mut session = Session::open_with_notice(client, ttl_s, notice).await.map_err(error)?;
    let mut signals = Signals::listen()?;
    let mut contender = Contender::new(client, name, session.lease);
    let locked = tokio::select! {
        locked = contender.lock() => locked,
        () = signals.next() => Err("context canceled".into()),
    };
    let revision = match locked {
        Ok(revision) => revision,
        Err(why) => {
            // If the key stayed, other contenders would wait for it until its lease expires.
            let _ = contender.unlock().await;
            return Err(error(why));
        }
    };
    if !command.is_empty() {
        let key = String::from_utf8_lossy(&contender.key).into_owned();
        let variables = vec![("ETCD_LOCK_KEY", key), ("ETCD_LOCK_REV", revision.to_string())];
        let mut is_lost = false;
        let lost = async {
            let order = tokio::select! {
                grace = session.ending() => StopOrder {
                    reason: "session expired: another client may hold the lock, so the command was stopped; a longer \
                             --ttl outlasts longer outages",
                    grace,
                },
                () = contender.deleted() => StopOrder {
                    reason: "session expired, or the lock's key was deleted: another client may hold the lock, so the \
                             command was stopped",
                    grace: Duration::ZERO,
                },
            };
            is_lost = true;
            order
        };
        let ended = exec::run_until(command, variables, notice, lost).await;
        // The cluster may be out of reach, and the key ends with its lease.
        let unlocked = if is_lost { Ok(()) } else { contender.unlock().await };
        ended.map_err(|ended| Failure::new(ended.code.unwrap_or(code::ERROR), ended.text))?;
        return unlocked.map_err(error);
    }
    let response = tokio::select! {
        response = contender.read_own("lock lost on init") => response,
        () = signals.next() => return contender.unlock().await.map_err(error),
    };
    context.printer.range(&response.map_err(error)?)?;
    tokio::select! {
        () = signals.next() => contender.unlock().await.map_err(error),
        () = session.expired() => Err(error("session expired")),
    }
}

fn error(why: impl Into<String>) -> Failure {
    Failure::new(code::ERROR, why)
}
