//! Whether the sessions use every flag.

use lockstep_ctl as ctl;
use lockstep_ctl::flags::Flag;

use super::Said;

/// Every flag must occur in the sessions both in a command that succeeds and in a command that is refused.
pub(super) fn was_there(transcripts: &[(String, Said)]) {
    use ctl::commands::{
        compaction, del, elect, endpoint, get, lease, lock, make_mirror, member, put, role, txn, user, watch,
    };
    let commands: &[(&str, &[Flag])] = &[
        ("", ctl::GLOBAL),
        // etcdctl has no `--decode`, and none of the flags after it.
        ("get", &get::FLAGS[..get::FLAGS.len() - 6]),
        ("put", put::FLAGS),
        ("del", del::FLAGS),
        ("txn", txn::FLAGS),
        ("compaction", compaction::FLAGS),
        ("endpoint", endpoint::SHARED),
        ("hashkv", endpoint::HASHKV_FLAGS),
        ("timetolive", lease::TIMETOLIVE_FLAGS),
        ("keep-alive", lease::KEEP_ALIVE_FLAGS),
        ("watch", watch::FLAGS),
        ("lock", lock::FLAGS),
        ("elect", elect::FLAGS),
        // etcdctl has no `--replica`.
        ("add", &member::ADD_FLAGS[..2]),
        ("update", member::UPDATE_FLAGS),
        ("add", user::ADD_FLAGS),
        ("get", user::GET_FLAGS),
        ("passwd", user::PASSWD_FLAGS),
        ("grant-permission", role::GRANT_FLAGS),
        ("revoke-permission", role::REVOKE_FLAGS),
        ("defrag", endpoint::SHARED),
        // The other flags of `make-mirror` are about certificates and users.
        ("make-mirror", &make_mirror::FLAGS[..5]),
    ];
    // These need a server with TLS, which `ctl_tls.rs` has.
    let good_elsewhere = ["cert", "key", "cacert"];
    for (command, flags) in commands {
        for flag in flags.iter() {
            let used = |line: &str| {
                let long = format!("--{}", flag.name);
                let short = flag.short.map(|short| format!("-{short}"));
                let words: Vec<&str> = line.split(' ').collect();
                (command.is_empty() || words.contains(command))
                    && words.iter().any(|word| {
                        word.split('=').next() == Some(&long)
                            || short.as_ref().is_some_and(|short| word.starts_with(short))
                    })
            };
            let count = |good: bool| {
                // A command without an exit code ran until it received a signal, and counts as successful.
                transcripts.iter().filter(|(line, said)| used(line) && said.code.unwrap_or(0).eq(&0) == good).count()
            };
            assert!(count(false) > 0, "no session has a bad --{} of {command:?}", flag.name);
            assert!(
                count(true) > 0 || good_elsewhere.contains(&flag.name),
                "no session has a good --{} of {command:?}",
                flag.name
            );
        }
    }
}
