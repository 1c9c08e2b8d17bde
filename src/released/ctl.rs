//! The commands of `lockstepctl`.

#[doc(hidden)]
pub use crate::client::watch;
#[doc(hidden)]
pub use crate::released::wrappers::ctl::dial;
#[doc(hidden)]
pub use lockstep_ctl::{
    API_VERSION, Action, Context, Failure, GLOBAL, emit, emit_live, say_error, say_error_bytes, version,
};
pub use lockstep_ctl::{program_name, run};
#[doc(hidden)]
pub use lockstep_host::client::lease as session;

#[doc(hidden)]
pub mod client {
    pub use lockstep_ctl::client::{Client, Log, RETRY_PAUSE, Settings, is_transient, never, runtime, stream_error};
    pub use lockstep_host::client::{RETRY_PAUSE as INSIST_PAUSE, is_transient as is_passing};
}

/// Exit codes.
pub mod code {
    pub use lockstep_ctl::code::{BAD_ARGS, BAD_CONNECTION, BAD_FEATURE, ERROR, INTERRUPTED, INVALID_INPUT, OK};
}

#[doc(hidden)]
pub mod commands {
    pub mod alarm {
        pub use lockstep_ctl::commands::alarm::{disarm, list};
    }

    pub mod auth {
        pub use lockstep_ctl::commands::auth::{ENABLE_LONG, disable, enable, status};
    }

    pub mod backups {
        pub use lockstep_ctl::commands::backups::{LIST_LONG, NOW_LONG, VERIFY_LONG, list, now, verify};
    }

    pub mod check {
        pub use lockstep_ctl::commands::check::{DATASCALE_FLAGS, DATASCALE_LONG, PERF_FLAGS, datascale, perf};
    }

    pub mod cluster {
        pub use lockstep_ctl::commands::cluster::{RESTORE_FLAGS, RESTORE_LONG, restore};
    }

    pub mod compaction {
        pub use lockstep_ctl::commands::compaction::{FLAGS, run};
    }

    pub mod completion {
        pub use lockstep_ctl::commands::completion::{LONG, run};
    }

    pub mod defrag {
        pub use lockstep_ctl::commands::defrag::{FLAGS, run};
    }

    pub mod del {
        pub use lockstep_ctl::commands::del::{FLAGS, request, run};
    }

    pub mod downgrade {
        pub use lockstep_ctl::commands::downgrade::{cancel, enable, validate};
    }

    pub mod elect {
        pub use lockstep_ctl::commands::elect::{FLAGS, run};
    }

    pub mod endpoint {
        pub use lockstep_ctl::commands::endpoint::{HASHKV_FLAGS, SHARED, STATUS_LONG, hashkv, health, status};
    }

    pub mod export {
        pub use lockstep_ctl::commands::export::{FLAGS, LONG, run};
    }

    pub mod get {
        pub use lockstep_ctl::commands::get::{FLAGS, request, run};
    }

    pub mod import {
        pub use lockstep_ctl::commands::import::{FLAGS, LONG, run};
    }

    pub mod lease {
        pub use lockstep_ctl::commands::lease::{
            KEEP_ALIVE_FLAGS, TIMETOLIVE_FLAGS, grant, keepalive, list, revoke, timetolive,
        };
    }

    pub mod lock {
        pub use lockstep_ctl::commands::lock::{FLAGS, LONG, run};
    }

    pub mod log {
        pub use lockstep_ctl::commands::log::{DUMP_FLAGS, DUMP_LONG, dump_log};
    }

    pub mod make_mirror {
        pub use lockstep_ctl::commands::make_mirror::{FLAGS, LONG, run};
    }

    pub mod member {
        pub use lockstep_ctl::commands::member::{
            ADD_FLAGS, ADD_LONG, LIST_FLAGS, LIST_LONG, UPDATE_FLAGS, add, list, promote, remove, update,
        };
    }

    pub mod migrate {
        pub use lockstep_ctl::commands::migrate::{FLAGS, LONG, VERSION_FLAGS, VERSION_LONG, run, to_version};
    }

    pub mod move_leader {
        pub use lockstep_ctl::commands::move_leader::run;
    }

    pub mod offline {
        pub use lockstep_ctl::commands::offline::{
            HASHKV_FLAGS, HASHKV_LONG, VERIFY_FLAGS, VERIFY_LONG, compaction, defrag, hashkv, verify, wait_for,
        };
    }

    pub mod options {
        pub use lockstep_ctl::commands::options::run;
    }

    pub mod pki {
        pub use lockstep_ctl::commands::pki::{
            CA_FLAGS, CA_LONG, CHECK_FLAGS, CHECK_LONG, ISSUE_FLAGS, ISSUE_LONG, RENEW_FLAGS, RENEW_LONG, REVOKE_FLAGS,
            REVOKE_LONG, SHOW_LONG, ca, check, issue, renew, revoke, show,
        };
    }

    pub mod put {
        pub use lockstep_ctl::commands::put::{FLAGS, LONG, request, run};
    }

    pub mod role {
        pub use lockstep_ctl::commands::role::{
            GRANT_FLAGS, GRANT_LONG, REVOKE_FLAGS, REVOKE_LONG, add, delete, get, grant_permission, list,
            revoke_permission,
        };
    }

    pub mod snapshot {
        pub use crate::released::wrappers::ctl::Shown;
        pub use lockstep_ctl::commands::snapshot::{
            Arriving, RESTORE_FLAGS, RestoreProgress, STATUS_LONG, bump, download, failed, log, path_of, restore, save,
            status,
        };
    }

    pub mod top {
        pub use lockstep_ctl::commands::top::{FLAGS, LONG, run};
    }

    pub mod txn {
        pub use lockstep_ctl::commands::txn::{FLAGS, LONG, read, run};
    }

    pub mod user {
        pub use lockstep_ctl::commands::user::{
            ADD_FLAGS, ADD_LONG, GET_FLAGS, PASSWD_FLAGS, add, delete, get, grant_role, list, passwd, revoke_role,
        };
    }

    pub mod version {
        pub use lockstep_ctl::commands::version::run;
    }

    pub mod watch {
        pub use lockstep_ctl::commands::watch::{FLAGS, LONG, run};
    }
}

#[doc(hidden)]
pub mod complete {
    pub use lockstep_ctl::complete::{COMMAND, SHELLS, candidates};
}

#[doc(hidden)]
pub mod concurrency {
    pub use lockstep_host::client::concurrency::{Contender as Place, observe};
}

#[doc(hidden)]
pub mod exec {
    pub use lockstep_ctl::exec::{Ended, Signals, Variables, run};
}

#[doc(hidden)]
pub mod flags {
    pub use lockstep_ctl::flags::{Flag, Flags, Kind, flag, flag_short, to_bytes};
}

#[doc(hidden)]
pub mod golang {
    pub use crate::golang::{json_scan, v2};
    pub use crate::released::wrappers::ctl::now_epoch;
    pub use lockstep_host::golang::{
        NumberError, base64, escape_path, escape_query, format_duration, hex16, human_bytes, int, json_string,
        log_string, now_iso8601, parse_bool, parse_duration, parse_id, parse_int, printable, quote, uint, unescape_url,
        unquote,
    };
}

#[doc(hidden)]
pub mod login {
    pub use lockstep_ctl::login::{DESTINATION, Names, OWN, ask, not_empty, prompt_for_line, read_line, read_word};
}

#[doc(hidden)]
pub mod offline {
    pub use crate::offline::{
        backups, directory, etcd_dir, export, import, inspect, log_dump, maintain, migrate, pki, prepared, replay,
        transformer,
    };
    pub use lockstep_ctl::offline::restore::restore;
    pub use lockstep_ctl::offline::{Event, Request, Snapshot};

    pub mod file {
        pub use lockstep_ctl::offline::file::{Error, Snapshot, Watched, lock, reason};
    }

    pub mod restore {
        pub use lockstep_ctl::offline::restore::{Error, Event, Request, StoreHashes, restore, sums};
    }
}

#[doc(hidden)]
pub mod output {
    pub use lockstep_ctl::output::{Chunks, Output};
}

#[doc(hidden)]
pub mod printer {
    pub use lockstep_ctl::printer::{Format, Health, Printer, Rows, columns};
}

#[doc(hidden)]
pub mod progress {
    pub use lockstep_ctl::progress::{Bar, Flow, REFRESH, Stages, terminal_size, waiting};
}

#[doc(hidden)]
pub mod security {
    pub use lockstep_ctl::security::{DESTINATION, Names, OWN};
}

#[doc(hidden)]
pub mod tree {
    pub use lockstep_ctl::tree::{Command, Found, find, help, help_topic, options};
}
