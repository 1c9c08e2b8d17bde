//! `lockstepctl`, a replacement for etcdctl: the same commands, flags, environment, output and exit codes.
//!
//! [`run`] finds the command of a command line, parses its flags, and calls its function in `commands/`. Output and
//! exit codes are those of etcdctl 3.7.5, byte for byte, except for the help texts and for the differences that
//! `docs/reference/client-differences.md` lists.

pub mod client;
pub mod commands;
pub(crate) mod complete;
mod discovery;
pub mod exec;
pub mod flags;
mod guide;
pub mod kubernetes;
mod kubernetes_secrets;
mod missing;
pub mod offline;
pub mod output;
pub(crate) mod printer;
pub(crate) mod progress;
mod surplus;
mod survey;
pub mod tree;
mod v2;

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::sync::OnceLock;

use commands::{
    alarm, archive, auth, backups, check, cluster, compaction, completion, defrag, del, downgrade, du, elect, endpoint,
    export, get, import, lease, lock, log, make_mirror, member, migrate, move_leader, options, pki, put, role,
    snapshot, tenant, top, txn, undo, user, version as version_command, watch as watch_command,
};
use flags::{Flag, Flags, Kind, flag, flag_short};
pub use lockstep_host::command::{Failure, code, login, security};
pub(crate) use lockstep_host::command::{say_error, say_error_bytes};
use printer::Printer;
use tree::Command;

/// The API's version, as `version` prints it.
pub(crate) const API_VERSION: &str = "3.7";

/// The input of a command: its flags and arguments, and the printer for its output.
#[derive(Debug)]
pub struct Context {
    pub program: String,
    pub flags: Flags,
    /// The flags that the command inherits from its parent commands. Environment variables may set these flags.
    pub inherited: Vec<&'static Flag>,
    pub printer: Printer,
}

/// The implementation of a command.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    Run(fn(&mut Context) -> Result<(), Failure>),
    Help,
}

/// Runs one command line (`args` without the program's name) under the name `program`, and returns the exit code.
/// `ETCDCTL_API=2` selects the commands in `v2/`.
pub fn run(program: &str, args: impl IntoIterator<Item = OsString>) -> u8 {
    missing::begin(program);
    // etcdutl has no v2 commands.
    if std::env::var_os("ETCDCTL_API").is_some_and(|api| api == "2") && program != "etcdutl" {
        return v2::run(program, args);
    }
    match execute(program, flags::to_bytes(args)) {
        Ok(()) => code::OK,
        Err(failure) => {
            // An invalid command line is an error with a server, too.
            if missing::explain() && ![code::BAD_ARGS, code::BAD_FEATURE].contains(&failure.code) {
                return failure.code;
            }
            if let Some(line) = failure.logged {
                say_error(&line);
            }
            if let Some(message) = failure.message {
                say_error(&format!("Error: {message}"));
            }
            failure.code
        }
    }
}

/// Returns `etcdctl` or `etcdutl` if this program was called by that name, otherwise `lockstepctl`. The program
/// behaves like the one with the returned name.
pub fn program_name(argv0: Option<OsString>) -> String {
    let name = argv0.as_deref().and_then(|path| Path::new(path).file_name()).map(|name| name.to_string_lossy());
    let theirs = ["etcdctl", "etcdutl"]
        .into_iter()
        .find(|theirs| name.as_ref().is_some_and(|name| lockstep_host::text::is_called(name, theirs)));
    theirs.unwrap_or("lockstepctl").into()
}

fn execute(program: &str, args: Vec<Vec<u8>>) -> Result<(), Failure> {
    let root = match program {
        "etcdutl" => offline_root(),
        "etcdctl" => root(),
        _ => own_root(),
    };
    if let Some((name, words)) = args.split_first()
        && name == complete::COMMAND.as_bytes()
    {
        emit(&complete::candidates(root, words));
        return Ok(());
    }
    if args.first().is_some_and(|name| name == kubernetes_secrets::COMMAND.as_bytes()) {
        return kubernetes_secrets::run(&args[1..]);
    }
    // If a command line is refused, the reason is printed at once. If the program was called as `etcdutl`, it
    // prints the reason again before it ends, as etcdutl does.
    let refused = |text: String| match program {
        "etcdutl" => Failure::new(code::ERROR, text),
        _ => Failure::silent(code::ERROR),
    };
    let found = tree::find(root, program, &args).map_err(|text| {
        say_error(&format!("Error: {text}\nRun '{program} --help' for usage."));
        refused(text)
    })?;
    let mut flags = Flags::new(&found.tables());
    if let Err(text) = flags.parse(&found.rest) {
        say_error(&format!("Error: {text}"));
        say_error_bytes(tree::help(&found.path, program).as_bytes());
        return Err(refused(text));
    }
    if flags.bool("help") {
        emit(tree::help(&found.path, program).as_bytes());
        return Ok(());
    }
    surplus::check(&flags, found.command().most_args).map_err(|text| Failure::new(code::BAD_ARGS, text))?;
    let inherited = found.inherited();
    let mut context = Context { program: program.to_string(), flags, inherited, printer: Printer::default() };
    match found.command().action {
        Some(Action::Run(run)) => run(&mut context).and_then(|()| match OUTPUT_ERROR.get() {
            Some(why) => Err(Failure::new(code::ERROR, format!("the output is incomplete: {why}"))),
            None => Ok(()),
        }),
        Some(Action::Help) => tree::help_topic(root, program, &context.flags.args),
        None if context.flags.changed("version") && context.flags.bool("version") => version_command::run(&mut context),
        None => {
            emit(tree::help(&found.path, program).as_bytes());
            Ok(())
        }
    }
}

/// Why a write to standard output has failed, as on a full disk. The command goes on, and fails at its end.
static OUTPUT_ERROR: std::sync::OnceLock<std::io::Error> = std::sync::OnceLock::new();

/// Returns false if the reader has closed the pipe.
fn write_out(bytes: &[u8]) -> bool {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Err(why) if why.kind() == std::io::ErrorKind::BrokenPipe => return false,
        Err(why) => _ = OUTPUT_ERROR.set(why),
        Ok(()) => {}
    }
    true
}

/// Writes to standard output. Ignores a closed pipe.
pub(crate) fn emit(bytes: &[u8]) {
    write_out(bytes);
}

/// Writes the output of a command that runs until it is stopped. As in Go, the process ends when the reader closes
/// the pipe.
pub(crate) fn emit_live(bytes: &[u8]) {
    if !write_out(bytes) {
        offline::interrupt::die_of(libc::SIGPIPE);
    }
}

/// The version to print if this program was called by the name `program`.
pub fn version(program: &str) -> &'static str {
    if program == "lockstepctl" { lockstep_core::VERSION } else { lockstep_core::ETCD_VERSION }
}

/// The help of a top-level command, for errors in a line of a transaction.
fn program_help(name: &str) -> String {
    let root = root();
    let command = root.children.iter().find(|child| child.name == name);
    tree::help(&command.into_iter().fold(vec![root], |path, command| [path, vec![command]].concat()), "etcdctl")
}

macro_rules! with_global {
    ($($more:expr),*) => {
        &[
            flag("endpoints", Kind::List, "127.0.0.1:2379", "client URLs of the cluster's members"),
            flag("debug", Kind::Bool, "false", "print the client's settings, and all its warnings"),
            flag_short("write-out", 'w', Kind::Text, "simple", "output format (fields, json, protobuf, simple, table)"),
            flag("hex", Kind::Bool, "false", "print byte strings in hexadecimal"),
            flag("dial-timeout", Kind::Duration, "2s", "time limit of one attempt to connect"),
            flag("command-timeout", Kind::Duration, "5s", "time limit of a short command"),
            flag("keepalive-time", Kind::Duration, "2s", "time between keepalive pings of a connection"),
            flag("keepalive-timeout", Kind::Duration, "6s", "time to wait for the answer to a keepalive ping"),
            flag("max-request-bytes", Kind::Int, "0", "maximum size of a request (0: 2 MiB)"),
            flag("max-recv-bytes", Kind::Int, "0", "maximum size of a response (0: 2 GiB)"),
            flag("insecure-transport", Kind::Bool, "true", "connect without TLS to endpoints without a scheme"),
            flag("insecure-discovery", Kind::Bool, "true", "accept SRV records that name members without TLS"),
            flag("insecure-skip-tls-verify", Kind::Bool, "false", "accept every certificate (for tests only)"),
            flag("cert", Kind::Text, "", "this client's TLS certificate"),
            flag("key", Kind::Text, "", "the key of this client's TLS certificate"),
            flag("cacert", Kind::Text, "", "CA bundle to verify the members' certificates"),
            flag("auth-jwt-token", Kind::Text, "", "token for authentication, instead of --user and --password"),
            flag("user", Kind::Text, "", "username[:password] to log in with (asks for a missing password)"),
            flag("password", Kind::Text, "", "password to log in with (--user is only the name then)"),
            flag_short("discovery-srv", 'd', Kind::Text, "", "domain whose SRV records name the members"),
            flag("discovery-srv-name", Kind::Text, "", "service name in those SRV records"),
            $($more),*
        ]
    };
}

/// The flags of every command.
pub const GLOBAL: &[Flag] = with_global!();
/// The flags of every command if the program was called as `etcdutl`.
const OFFLINE_GLOBAL: &[Flag] = with_global!(flag(
    "timeout",
    Kind::Duration,
    "10s",
    "how long to wait for files in use by a server (0: no limit; without this flag they are refused at once)"
));

fn root() -> &'static Command {
    static ROOT: OnceLock<Command> = OnceLock::new();
    ROOT.get_or_init(|| Command {
        name: "lockstepctl",
        usage: "",
        most_args: usize::MAX,
        short: "A simple command line client for etcd and Lockstep.",
        long: "",
        flags: &[],
        shared: GLOBAL,
        children: CHILDREN,
        action: None,
    })
}

/// Adds `--version`. etcdctl accepts it only with the v2 API, so a script can tell the two APIs apart by it.
fn own_root() -> &'static Command {
    const FLAGS: &[Flag] = &[flag("version", Kind::Bool, "false", "print the version (without a command)")];
    static ROOT: OnceLock<Command> = OnceLock::new();
    ROOT.get_or_init(|| Command { flags: FLAGS, ..*root() })
}

/// The commands of etcdutl, which contact no server.
fn offline_root() -> &'static Command {
    static ROOT: OnceLock<Command> = OnceLock::new();
    ROOT.get_or_init(|| Command {
        name: "etcdutl",
        short: "An administrative command line tool for etcd and Lockstep.",
        children: OFFLINE,
        shared: OFFLINE_GLOBAL,
        ..*root()
    })
}

const fn leaf(name: &'static str, usage: &'static str, short: &'static str, action: Action) -> Command {
    Command {
        name,
        usage,
        most_args: usize::MAX,
        short,
        long: "",
        flags: &[],
        shared: &[],
        children: &[],
        action: Some(action),
    }
}

const fn group(name: &'static str, short: &'static str, children: &'static [Command]) -> Command {
    Command {
        name,
        usage: "<subcommand>",
        most_args: usize::MAX,
        short,
        long: "",
        flags: &[],
        shared: &[],
        children,
        action: None,
    }
}

const VERSION: Command = leaf("version", "", "Prints the version", Action::Run(version_command::run));

const SNAPSHOT: Command = group("snapshot", "Snapshots", SNAPSHOT_COMMANDS);
const SNAPSHOT_COMMANDS: &[Command] = &[
    Command {
        flags: snapshot::SAVE_FLAGS,
        ..leaf("save", "<filename>", "Saves a member's snapshot to a file", Action::Run(snapshot::save))
    },
    Command {
        flags: snapshot::RESTORE_FLAGS,
        ..leaf(
            "restore",
            "<filename> [options]",
            "Restores a snapshot to a data directory",
            Action::Run(snapshot::restore),
        )
    },
    Command {
        flags: &[snapshot::ANY_DIGEST],
        long: snapshot::STATUS_LONG,
        ..leaf("status", "<filename>", "Shows the status of a snapshot file", Action::Run(snapshot::status))
    },
];

const DEFRAG: Command = Command {
    flags: defrag::FLAGS,
    shared: endpoint::SHARED,
    ..leaf("defrag", "", "Defragments the stores of the members at the endpoints", Action::Run(defrag::run)).at_most(0)
};

const IMPORT: Command = Command {
    flags: import::FLAGS,
    long: import::LONG,
    ..leaf(
        "import",
        "--from-etcd {dir} --data-dir {dir} [options]",
        "Imports the data directory of a stopped etcd",
        Action::Run(import::run),
    )
};

const EXPORT: Command = Command {
    flags: export::FLAGS,
    long: export::LONG,
    ..leaf(
        "export",
        "--data-dir {dir} --to-etcd {dir} [options]",
        "Exports the data directory of a stopped lockstepd to etcd",
        Action::Run(export::run),
    )
};

const MIGRATE: Command = Command {
    flags: migrate::FLAGS,
    long: migrate::LONG,
    ..leaf(
        "migrate",
        "--data-dir {dir} [options]",
        "Copies the keys of the v2 API to the v3 API",
        Action::Run(migrate::run),
    )
};

/// The command of that name in etcdutl.
const MIGRATE_VERSION: Command = Command {
    flags: migrate::VERSION_FLAGS,
    long: migrate::VERSION_LONG,
    ..leaf(
        "migrate",
        "--data-dir {dir} --target-version {X.Y}",
        "Prepares a data directory for a version of etcd",
        Action::Run(migrate::to_version),
    )
};

const COMPLETION: Command = Command {
    long: completion::LONG,
    ..leaf(
        "completion",
        "[bash|zsh|fish|powershell]",
        "Prints a completion script for a shell",
        Action::Run(completion::run),
    )
};

const HASHKV: Command = Command {
    flags: commands::offline::HASHKV_FLAGS,
    long: commands::offline::HASHKV_LONG,
    ..leaf(
        "hashkv",
        "<filename> [options]",
        "Prints the KV history hash of a given file",
        Action::Run(commands::offline::hashkv),
    )
};

const VERIFY: Command = Command {
    flags: commands::offline::VERIFY_FLAGS,
    long: commands::offline::VERIFY_LONG,
    ..leaf(
        "verify",
        "--data-dir {dir}",
        "Verifies the data directory of a stopped member",
        Action::Run(commands::offline::verify),
    )
};

const LOG: Command = group("log", "Write-ahead logs", LOG_COMMANDS);
const LOG_COMMANDS: &[Command] = &[Command {
    flags: log::DUMP_FLAGS,
    long: log::DUMP_LONG,
    ..leaf("dump", "--data-dir {dir} [options]", "Shows the log of a stopped member", Action::Run(log::dump_log))
}];

const PKI: Command = group("pki", "Certificates", PKI_COMMANDS);
const PKI_COMMANDS: &[Command] = &[
    Command { flags: pki::CA_FLAGS, long: pki::CA_LONG, ..leaf("ca", "[options]", "Makes a CA", Action::Run(pki::ca)) },
    Command {
        flags: pki::ISSUE_FLAGS,
        long: pki::ISSUE_LONG,
        ..leaf("issue", "server|peer|client... [options]", "Issues certificates", Action::Run(pki::issue))
    },
    Command {
        flags: pki::RENEW_FLAGS,
        long: pki::RENEW_LONG,
        ..leaf("renew", "<file>... [options]", "Gives certificates new dates and keys", Action::Run(pki::renew))
    },
    Command {
        flags: pki::REVOKE_FLAGS,
        long: pki::REVOKE_LONG,
        ..leaf("revoke", "[file or serial]... [options]", "Revokes certificates", Action::Run(pki::revoke))
    },
    Command {
        long: pki::SHOW_LONG,
        ..leaf("show", "[file or folder]...", "Shows certificates", Action::Run(pki::show))
    },
    Command {
        flags: pki::CHECK_FLAGS,
        long: pki::CHECK_LONG,
        ..leaf("check", "[file or folder]... [options]", "Checks certificates", Action::Run(pki::check))
    },
];

/// The commands of etcdutl, and similar ones of Lockstep.
static OFFLINE: &[Command] = &[
    DEFRAG,
    SNAPSHOT,
    HASHKV,
    VERIFY,
    commands::salvage::COMMAND,
    LOG,
    IMPORT,
    EXPORT,
    MIGRATE_VERSION,
    VERSION,
    COMPLETION,
    leaf("help", "[command]", "Help about any command", Action::Help),
];

/// The order is etcdctl's. After a typing error, similar commands are suggested in this order.
static CHILDREN: &[Command] = &[
    Command {
        flags: get::FLAGS,
        ..leaf("get", "[options] <key> [range_end]", "Gets a key or a range of keys", Action::Run(get::run)).at_most(2)
    },
    Command {
        flags: put::FLAGS,
        long: put::LONG,
        ..leaf(
            "put",
            "[options] <key> <value> (<value> can also come from stdin)",
            "Stores a value under a key",
            Action::Run(put::run),
        )
        .at_most(2)
    },
    Command {
        flags: del::FLAGS,
        ..leaf("del", "[options] <key> [range_end]", "Deletes a key or a range of keys", Action::Run(del::run))
    },
    Command {
        flags: txn::FLAGS,
        long: txn::LONG,
        ..leaf("txn", "[options]", "Runs compares and requests as one transaction", Action::Run(txn::run))
    },
    Command {
        flags: compaction::FLAGS,
        ..leaf(
            "compaction",
            "[options] <revision>",
            "Removes the history before a revision",
            Action::Run(compaction::run),
        )
    },
    group(
        "alarm",
        "Alarms",
        &[
            leaf("disarm", "", "Disarms all alarms", Action::Run(alarm::disarm)),
            leaf("list", "", "Lists all alarms", Action::Run(alarm::list)),
        ],
    ),
    DEFRAG,
    Command {
        shared: endpoint::SHARED,
        ..group(
            "endpoint",
            "Status of single endpoints",
            &[
                leaf("health", "", "Checks whether endpoints are healthy", Action::Run(endpoint::health)).at_most(0),
                Command {
                    long: endpoint::STATUS_LONG,
                    ..leaf("status", "", "Prints the status of endpoints", Action::Run(endpoint::status)).at_most(0)
                },
                Command {
                    flags: endpoint::HASHKV_FLAGS,
                    ..leaf("hashkv", "", "Prints the hash of each endpoint's history", Action::Run(endpoint::hashkv))
                        .at_most(0)
                },
            ],
        )
    },
    Command {
        flags: top::FLAGS,
        shared: endpoint::SHARED,
        long: top::LONG,
        ..leaf("top", "[options]", "Shows the status of members, live", Action::Run(top::run))
    },
    commands::doctor::COMMAND,
    du::COMMAND,
    tenant::COMMAND,
    leaf(
        "move-leader",
        "<transferee-member-id>",
        "Transfers the leadership to another member",
        Action::Run(move_leader::run),
    ),
    Command {
        flags: watch_command::FLAGS,
        long: watch_command::LONG,
        ..leaf(
            "watch",
            "[options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
            "Watches keys",
            Action::Run(watch_command::run),
        )
    },
    VERSION,
    group(
        "lease",
        "Leases",
        &[
            leaf("grant", "<ttl>", "Grants a lease", Action::Run(lease::grant)),
            leaf("revoke", "<leaseID>", "Revokes a lease", Action::Run(lease::revoke)),
            Command {
                flags: lease::TIMETOLIVE_FLAGS,
                ..leaf("timetolive", "<leaseID> [options]", "Shows a lease", Action::Run(lease::timetolive))
            },
            leaf("list", "", "Lists all leases", Action::Run(lease::list)).at_most(0),
            Command {
                flags: lease::KEEP_ALIVE_FLAGS,
                ..leaf("keep-alive", "[options] <leaseID>", "Keeps a lease alive", Action::Run(lease::keepalive))
            },
        ],
    ),
    group(
        "member",
        "Membership",
        &[
            Command {
                flags: member::ADD_FLAGS,
                long: member::ADD_LONG,
                ..leaf("add", "<memberName> [options]", "Adds a member to the cluster", Action::Run(member::add))
            },
            leaf("remove", "<memberID>", "Removes a member from the cluster", Action::Run(member::remove)),
            Command {
                flags: member::UPDATE_FLAGS,
                ..leaf("update", "<memberID> [options]", "Updates a member's peer URLs", Action::Run(member::update))
            },
            Command {
                flags: member::LIST_FLAGS,
                long: member::LIST_LONG,
                ..leaf("list", "", "Lists all members of the cluster", Action::Run(member::list)).at_most(0)
            },
            leaf("promote", "<memberID>", "Promotes a learner to a voting member", Action::Run(member::promote)),
            commands::replace::COMMAND,
            commands::replace::retain::COMMAND,
        ],
    ),
    SNAPSHOT,
    archive::COMMAND,
    undo::HISTORY,
    undo::DIFF,
    undo::UNDO,
    group(
        "backups",
        "Scheduled backups of the servers",
        &[
            Command {
                long: backups::LIST_LONG,
                ..leaf("list", "[folder]", "Lists backups", Action::Run(backups::list))
            },
            Command {
                long: backups::VERIFY_LONG,
                ..leaf("verify", "<file or folder>...", "Verifies backups", Action::Run(backups::verify))
            },
            Command { long: backups::NOW_LONG, ..leaf("now", "", "Takes a backup now", Action::Run(backups::now)) },
        ],
    ),
    group(
        "cluster",
        "Whole clusters",
        &[
            Command {
                flags: cluster::RESTORE_FLAGS,
                long: cluster::RESTORE_LONG,
                ..leaf(
                    "restore",
                    "<filename> --initial-cluster {members} --output {dir} [options]",
                    "Restores a snapshot to the data directories of all members of a new cluster",
                    Action::Run(cluster::restore),
                )
            },
            commands::recover::COMMAND,
        ],
    ),
    IMPORT,
    EXPORT,
    HASHKV,
    VERIFY,
    commands::salvage::COMMAND,
    LOG,
    PKI,
    MIGRATE,
    Command {
        flags: make_mirror::FLAGS,
        long: make_mirror::LONG,
        ..leaf(
            "make-mirror",
            "[options] <destination>",
            "Mirrors keys to another cluster",
            Action::Run(make_mirror::run),
        )
    },
    Command {
        flags: lock::FLAGS,
        long: lock::LONG,
        ..leaf("lock", "<lockname> [exec-command arg1 arg2 ...]", "Acquires a named lock", Action::Run(lock::run))
    },
    Command {
        flags: elect::FLAGS,
        ..leaf("elect", "<election-name> [proposal]", "Takes part in an election", Action::Run(elect::run))
    },
    group(
        "auth",
        "Authentication",
        &[
            Command {
                long: auth::ENABLE_LONG,
                ..leaf("enable", "", "Enables authentication", Action::Run(auth::enable))
            },
            leaf("disable", "", "Disables authentication", Action::Run(auth::disable)),
            leaf("status", "", "Shows whether authentication is enabled", Action::Run(auth::status)),
        ],
    ),
    group(
        "user",
        "Users",
        &[
            Command {
                flags: user::ADD_FLAGS,
                long: user::ADD_LONG,
                ..leaf("add", "<name or name:password> [options]", "Adds a user", Action::Run(user::add))
            },
            leaf("delete", "<name>", "Deletes a user", Action::Run(user::delete)),
            Command {
                flags: user::GET_FLAGS,
                ..leaf("get", "<name> [options]", "Shows a user's roles", Action::Run(user::get))
            },
            leaf("list", "", "Lists all users", Action::Run(user::list)),
            Command {
                flags: user::PASSWD_FLAGS,
                ..leaf("passwd", "<name> [options]", "Changes a user's password", Action::Run(user::passwd))
            },
            leaf("grant-role", "<name> <role>", "Grants a role to a user", Action::Run(user::grant_role)),
            leaf("revoke-role", "<name> <role>", "Revokes a role from a user", Action::Run(user::revoke_role)),
        ],
    ),
    group(
        "role",
        "Roles",
        &[
            leaf("add", "<name>", "Adds a role", Action::Run(role::add)),
            leaf("delete", "<name>", "Deletes a role", Action::Run(role::delete)),
            leaf("get", "<name>", "Shows a role's permissions", Action::Run(role::get)),
            leaf("list", "", "Lists all roles", Action::Run(role::list)),
            Command {
                flags: role::GRANT_FLAGS,
                long: role::GRANT_LONG,
                ..leaf(
                    "grant-permission",
                    "[options] <name> <type> <key> [range_end]",
                    "Grants a permission to a role",
                    Action::Run(role::grant_permission),
                )
                .at_most(4)
            },
            Command {
                flags: role::REVOKE_FLAGS,
                long: role::REVOKE_LONG,
                ..leaf(
                    "revoke-permission",
                    "[options] <name> <key> [range_end]",
                    "Revokes a permission from a role",
                    Action::Run(role::revoke_permission),
                )
                .at_most(3)
            },
        ],
    ),
    group(
        "check",
        "Checks of the cluster",
        &[
            Command {
                flags: check::PERF_FLAGS,
                ..leaf("perf", "[options]", "Checks the cluster's performance", Action::Run(check::perf)).at_most(0)
            },
            Command {
                flags: check::DATASCALE_FLAGS,
                long: check::DATASCALE_LONG,
                ..leaf(
                    "datascale",
                    "[options]",
                    "Checks the memory usage for a data size",
                    Action::Run(check::datascale),
                )
                .at_most(0)
            },
        ],
    ),
    COMPLETION,
    group(
        "downgrade",
        "Downgrades of the cluster",
        &[
            leaf(
                "validate",
                "<TARGET_VERSION>",
                "Checks whether the cluster can be downgraded to a version",
                Action::Run(downgrade::validate),
            ),
            leaf("enable", "<TARGET_VERSION>", "Starts a downgrade to a version", Action::Run(downgrade::enable)),
            leaf("cancel", "", "Cancels a downgrade", Action::Run(downgrade::cancel)).at_most(0),
        ],
    ),
    leaf("options", "", "Shows the global flags", Action::Run(options::run)),
    leaf("help", "[command]", "Help about any command", Action::Help),
];
