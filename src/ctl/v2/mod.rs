//! The commands of etcd's v2 API, which `ETCDCTL_API=2` selects: those of etcdctl 3.4.23, with its flags, output, error
//! texts and exit codes. Help texts are our own.
//!
//! The v2 API is plain HTTP with JSON, and its command lines are read by other rules than those of v3. So only
//! `backup`, which needs a snapshot, uses the gRPC client and the flags of the v3 commands.
//!
//! ```text
//! flags       the syntax of flags, and their values
//! help        help texts
//! settings    endpoints, certificates and the user, from flags and the environment
//! client      requests to the cluster: failover, and the synchronisation of endpoints
//! node        responses about keys, and how they are printed
//! keys        set, mk, update, get, ls, rm and those of directories
//! watch       watch and exec-watch
//! cluster     member and cluster-health
//! auth        auth, user and role
//! backup      backup
//! ```

mod auth;
mod backup;
mod client;
mod cluster;
mod flags;
mod help;
mod keys;
mod node;
mod settings;
mod watch;

use std::ffi::OsString;

use lockstep_host::client::http;

use self::client::Error;
use self::flags::{Flag, Kind, Values, flag};
use crate::flags::to_bytes;
use crate::{CHILDREN, emit, missing, say_error_bytes, version};

/// The exit codes of the v2 commands.
mod code {
    pub(super) const ERROR: u8 = 1;
    pub(super) const BAD_CONNECTION: u8 = 2;
    pub(super) const NO_HELP: u8 = 3;
    pub(super) const SERVER_ERROR: u8 = 4;
    pub(super) const NOT_HEALTHY: u8 = 5;
}

/// The failure of a command: the exit code, and the exact text for standard error.
#[derive(Debug, PartialEq, Eq)]
struct Exit {
    code: u8,
    text: String,
}

impl Exit {
    /// An error that is printed without a prefix. Commands about members, users and roles have such errors.
    fn plain(text: impl std::fmt::Display) -> Exit {
        Exit { code: code::ERROR, text: format!("{text}\n") }
    }

    /// An error of the other commands. There are two spaces after the colon.
    fn error(code: u8, text: impl std::fmt::Display) -> Exit {
        Exit { code, text: format!("Error:  {text}\n") }
    }

    /// A failed request of the other commands. The errors of the endpoints are printed twice, as in etcdctl.
    fn request(code: u8, error: &Error) -> Exit {
        let Exit { code, mut text } = Exit::error(code, error);
        if let Error::Cluster(attempts) = error {
            text.push_str(&client::numbered("", attempts));
            text.push('\n');
        }
        Exit { code, text }
    }
}

/// The function that carries out a command.
type Run = fn(&Call) -> Result<(), Exit>;

/// A command, or a group of commands.
#[derive(Debug)]
struct Command {
    name: &'static str,
    /// The arguments, as the help shows them.
    usage: &'static str,
    short: &'static str,
    flags: &'static [Flag],
    children: &'static [Command],
    /// Groups have no function.
    run: Option<Run>,
}

/// The input of a command.
#[derive(Debug)]
struct Call {
    program: String,
    global: Values,
    flags: Values,
    args: Vec<Vec<u8>>,
}

impl Call {
    /// The argument at a position as text.
    fn text(&self, at: usize) -> String {
        self.args.get(at).map(|arg| String::from_utf8_lossy(arg).into_owned()).unwrap_or_default()
    }

    fn output(&self) -> String {
        self.global.text("output")
    }
}

/// Runs one command line (`args` without the program's name) under the name `program`, and returns the exit code.
pub(crate) fn run(program: &str, args: impl IntoIterator<Item = OsString>) -> u8 {
    // SAFETY: the program has no other threads yet.
    unsafe {
        // As in etcdctl, a command that `exec-watch` runs does not inherit the choice of the API.
        std::env::remove_var("ETCDCTL_API");
    }
    match execute(program, &to_bytes(args)) {
        Ok(()) => 0,
        Err(Exit { code, text }) => {
            if !missing::explain() {
                say_error_bytes(text.as_bytes());
            }
            code
        }
    }
}

fn execute(program: &str, args: &[Vec<u8>]) -> Result<(), Exit> {
    let show_help = |path: &[&'static Command]| emit(help::text(program, path).as_bytes());
    let refused = |intro: &str, why: String, path: &[&'static Command]| {
        emit(format!("{intro} {why}\n\n").as_bytes());
        show_help(path);
        Exit::plain(why)
    };
    let mut path: Vec<&'static Command> = vec![&ROOT];
    let mut global = Values::new(ROOT.flags);
    let mut rest = global.parse(args).map_err(|why| refused("Incorrect Usage.", why, &path))?;
    if global.is("help") {
        show_help(&path);
        return Ok(());
    }
    if global.is("version") {
        emit(format!("{program} version: {}\nAPI version: 2\n", version(program)).as_bytes());
        return Ok(());
    }
    loop {
        let group = path[path.len() - 1];
        let Some((name, tail)) = rest.split_first() else {
            show_help(&path);
            return Ok(());
        };
        if ["help", "h"].map(str::as_bytes).contains(&name.as_slice()) {
            if let Some(topic) = tail.first() {
                path.push(group.child(topic)?);
            }
            show_help(&path);
            return Ok(());
        }
        let command = group.child(name)?;
        path.push(command);
        let mut flags = Values::new(command.flags);
        let args = if command.name == "exec-watch" {
            watch::parse(&mut flags, tail)
        } else if command.run.is_some() {
            flags.parse(&flags::reorder(command.flags, tail))
        } else {
            flags.parse(tail)
        };
        let intro = if command.run.is_some() { "Incorrect Usage:" } else { "Incorrect Usage." };
        rest = args.map_err(|why| refused(intro, why, &path))?;
        if flags.is("help") {
            show_help(&path);
            return Ok(());
        }
        if let Some(run) = command.run {
            if command.usage.contains("key") && !command.usage.contains("...") {
                for word in rest.iter().skip(command.usage.split(' ').count()) {
                    crate::surplus::check_operand(word).map_err(|text| Exit::error(code::ERROR, &text))?;
                }
            }
            return run(&Call { program: program.to_owned(), global, flags, args: rest });
        }
    }
}

impl Command {
    fn child(&self, name: &[u8]) -> Result<&'static Command, Exit> {
        if let Some(command) = self.children.iter().find(|child| child.name.as_bytes() == name) {
            return Ok(command);
        }
        let name = String::from_utf8_lossy(name);
        let mut text = format!("No help topic for '{name}'\n");
        if std::ptr::eq(self, &ROOT) && CHILDREN.iter().any(|child| child.name == name) {
            text.push_str(&format!(
                "'{name}' is not a command of the v2 API, which ETCDCTL_API=2 selects: unset this variable, or set it \
                 to 3\n"
            ));
        }
        Err(Exit { code: code::NO_HELP, text })
    }
}

const fn leaf(
    name: &'static str,
    usage: &'static str,
    short: &'static str,
    flags: &'static [Flag],
    run: Run,
) -> Command {
    Command { name, usage, short, flags, children: &[], run: Some(run) }
}

const fn group(name: &'static str, short: &'static str, children: &'static [Command]) -> Command {
    Command { name, usage: "command [arguments...]", short, flags: HELP, children, run: None }
}

const HELP_FLAG: Flag = flag(&["help", "h"], Kind::Switch, "", "show this help");
const HELP: &[Flag] = &[HELP_FLAG];
const TTL: Flag = flag(&["ttl"], Kind::Number, "0", "seconds until the key expires (0: never)");
const TTL_ONLY: &[Flag] = &[TTL, HELP_FLAG];
const QUORUM: Flag = flag(&["quorum", "q"], Kind::Switch, "", "read what a majority of the members has");
const SORT: Flag = flag(&["sort"], Kind::Switch, "", "sort the keys");

static ROOT: Command = Command {
    name: "",
    usage: "[global options] command [command options] [arguments...]",
    short: "A simple command line client for etcd and Lockstep, with the commands of the v2 API.",
    flags: &[
        flag(&["debug"], Kind::Switch, "", "print each request as a curl command"),
        flag(&["no-sync"], Kind::Switch, "", "use the given endpoints, and do not ask them for those of all members"),
        flag(&["output", "o"], Kind::Text, "simple", "output format (simple, extended, json)"),
        flag(&["discovery-srv", "D"], Kind::Text, "", "domain whose SRV records name the members"),
        flag(&["insecure-discovery"], Kind::Switch, "", "accept SRV records that name members without TLS"),
        flag(&["peers", "C"], Kind::Text, "", "the old name of --endpoints"),
        flag(&["endpoint"], Kind::Text, "", "the old name of --endpoints"),
        flag(
            &["endpoints"],
            Kind::Text,
            "",
            "client URLs of members, separated by commas (default: http://127.0.0.1:2379,http://127.0.0.1:4001)",
        ),
        flag(&["cert-file"], Kind::Text, "", "this client's TLS certificate"),
        flag(&["key-file"], Kind::Text, "", "the key of this client's TLS certificate"),
        flag(&["ca-file"], Kind::Text, "", "CA bundle to verify the members' certificates"),
        flag(&["username", "u"], Kind::Text, "", "username[:password] to log in with (asks for a missing password)"),
        flag(&["timeout"], Kind::Duration, "2s", "time limit of a request to one member (0: none)"),
        flag(&["total-timeout"], Kind::Duration, "5s", "time limit of a command, except for watches"),
        HELP_FLAG,
        flag(&["version", "v"], Kind::Switch, "", "print the version"),
    ],
    children: COMMANDS,
    run: None,
};

/// The order is etcdctl's.
const COMMANDS: &[Command] = &[
    leaf(
        "backup",
        "",
        "backs up a data directory",
        &[
            flag(&["data-dir"], Kind::Text, "", "the data directory"),
            flag(&["wal-dir"], Kind::Text, "", "the directory of the write-ahead log, if it is elsewhere"),
            flag(&["backup-dir"], Kind::Text, "", "the directory of the backup"),
            flag(&["backup-wal-dir"], Kind::Text, "", "the directory of the backup's write-ahead log"),
            flag(&["with-v3"], Kind::Switch, "", "accepted: a backup always has the keys of the v3 API"),
            HELP_FLAG,
        ],
        backup::run,
    ),
    leaf(
        "cluster-health",
        "",
        "checks the health of all members",
        &[flag(&["forever", "f"], Kind::Switch, "", "check again every 10 seconds, until Ctrl-C"), HELP_FLAG],
        cluster::health,
    ),
    leaf(
        "mk",
        "<key> <value>",
        "creates a key that does not exist yet",
        &[
            flag(
                &["in-order"],
                Kind::Switch,
                "",
                "create a key with the next number as its name, in the directory <key>",
            ),
            TTL,
            HELP_FLAG,
        ],
        keys::mk,
    ),
    leaf("mkdir", "<key>", "creates a directory that does not exist yet", TTL_ONLY, keys::mkdir),
    leaf(
        "rm",
        "<key>",
        "deletes a key or a directory",
        &[
            flag(&["dir"], Kind::Switch, "", "also delete an empty directory"),
            flag(&["recursive", "r"], Kind::Switch, "", "also delete a directory with everything in it"),
            flag(&["with-value"], Kind::Text, "", "delete the key only if it has this value"),
            flag(&["with-index"], Kind::Number, "0", "delete the key only if it was last changed at this index"),
            HELP_FLAG,
        ],
        keys::rm,
    ),
    leaf("rmdir", "<key>", "deletes a key or an empty directory", HELP, keys::rmdir),
    leaf("get", "<key>", "prints the value of a key", &[SORT, QUORUM, HELP_FLAG], keys::get),
    leaf(
        "ls",
        "[key]",
        "lists a directory",
        &[
            SORT,
            flag(&["recursive", "r"], Kind::Switch, "", "also list the directories in it"),
            flag(&["p"], Kind::Switch, "", "append a slash to the names of directories"),
            QUORUM,
            HELP_FLAG,
        ],
        keys::ls,
    ),
    leaf(
        "set",
        "<key> <value>",
        "sets the value of a key; without <value>, reads it from standard input",
        &[
            TTL,
            flag(&["swap-with-value"], Kind::Text, "", "set the key only if it has this value"),
            flag(&["swap-with-index"], Kind::Number, "0", "set the key only if it was last changed at this index"),
            HELP_FLAG,
        ],
        keys::set,
    ),
    leaf("setdir", "<key>", "creates a directory, or changes when it expires", TTL_ONLY, keys::setdir),
    leaf("update", "<key> <value>", "changes the value of an existing key", TTL_ONLY, keys::update),
    leaf("updatedir", "<key>", "changes when an existing directory expires", TTL_ONLY, keys::updatedir),
    leaf(
        "watch",
        "<key>",
        "waits for a change of a key",
        &[
            flag(&["forever", "f"], Kind::Switch, "", "print every change, until Ctrl-C"),
            AFTER_INDEX,
            RECURSIVE,
            HELP_FLAG,
        ],
        watch::watch,
    ),
    leaf(
        "exec-watch",
        "<key> [--] <command> [args...]",
        "runs a command at each change of a key",
        &[AFTER_INDEX, RECURSIVE, HELP_FLAG],
        watch::exec_watch,
    ),
    group(
        "member",
        "members of the cluster",
        &[
            leaf("list", "", "lists the members", HELP, cluster::list),
            leaf("add", "<name> <peerURL>", "adds a member", HELP, cluster::add),
            leaf("remove", "<memberID>", "removes a member", HELP, cluster::remove),
            leaf("update", "<memberID> <peerURLs>", "changes the peer URLs of a member", HELP, cluster::update),
        ],
    ),
    group(
        "user",
        "users",
        &[
            leaf("add", "<user>", "adds a user; asks for a password unless it is user:password", HELP, auth::user_add),
            leaf("get", "<user>", "shows the roles of a user", HELP, auth::user_get),
            leaf("list", "", "lists the users", HELP, auth::user_list),
            leaf("remove", "<user>", "removes a user", HELP, auth::user_remove),
            leaf("grant", "<user>", "grants roles to a user", ROLES, auth::user_grant),
            leaf("revoke", "<user>", "revokes roles from a user", ROLES, auth::user_revoke),
            leaf("passwd", "<user>", "changes the password of a user", HELP, auth::user_passwd),
        ],
    ),
    group(
        "role",
        "roles",
        &[
            leaf("add", "<role>", "adds a role", HELP, auth::role_add),
            leaf("get", "<role>", "shows the permissions of a role", HELP, auth::role_get),
            leaf("list", "", "lists the roles", HELP, auth::role_list),
            leaf("remove", "<role>", "removes a role", HELP, auth::role_remove),
            leaf("grant", "<role>", "grants a permission to a role", PERMISSION, auth::role_grant),
            leaf("revoke", "<role>", "revokes a permission from a role", PERMISSION, auth::role_revoke),
        ],
    ),
    group(
        "auth",
        "authentication",
        &[
            leaf("enable", "", "enables authentication", HELP, auth::enable),
            leaf("disable", "", "disables authentication", HELP, auth::disable),
        ],
    ),
];

const AFTER_INDEX: Flag = flag(&["after-index"], Kind::Number, "0", "begin after this index (0: now)");
const RECURSIVE: Flag = flag(&["recursive", "r"], Kind::Switch, "", "also watch everything in the directory <key>");
const ROLES: &[Flag] = &[flag(&["roles"], Kind::List, "", "the roles, separated by commas"), HELP_FLAG];
const PERMISSION: &[Flag] = &[
    flag(&["path"], Kind::Text, "", "the key, or the beginning of keys if it ends with *"),
    flag(&["read"], Kind::Switch, "", "the right to read"),
    flag(&["write"], Kind::Switch, "", "the right to write"),
    flag(&["readwrite", "rw"], Kind::Switch, "", "both rights"),
    HELP_FLAG,
];
