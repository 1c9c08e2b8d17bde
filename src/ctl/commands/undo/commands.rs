//! The parts of the commands that `undo` prints. These must reach the same cluster from any shell and folder.

use std::os::unix::ffi::OsStringExt;

use lockstep_host::net::dialer::without_user;

use crate::commands::snapshot::path_of;
use crate::flags::{Flags, Kind};
use crate::{Context, GLOBAL};

/// Secrets, and flags that only change the output.
const UNPRINTED: [&str; 5] = ["password", "auth-jwt-token", "debug", "write-out", "hex"];
const FILES: [&str; 3] = ["cacert", "cert", "key"];

/// The global flags, also those that came from variables. Each has a blank before it.
pub(super) fn connection(flags: &Flags) -> String {
    let mut text = String::new();
    if !flags.changed("endpoints") && !flags.changed("discovery-srv") {
        text += &format!(" --endpoints={}", flags.list("endpoints").join(","));
    }
    text + &global_flags(flags, &[])
}

/// The global flags that are set, without secrets and without those in `omitted`. Each has a blank before it.
pub(crate) fn global_flags(flags: &Flags, omitted: &[&str]) -> String {
    let mut text = String::new();
    for flag in GLOBAL.iter().filter(|flag| !UNPRINTED.contains(&flag.name) && !omitted.contains(&flag.name)) {
        let given = flags.texts(flag.name);
        for value in &given[if flag.kind == Kind::List { 0 } else { given.len().saturating_sub(1) }..] {
            // With --password, a colon is a part of the user's name.
            let is_name = flag.name == "user" && !flags.bytes("password").is_empty();
            let value = if is_name { value.clone() } else { printed(flag.name, value) };
            text += &format!(" --{}={}", flag.name, word(&value));
        }
    }
    text
}

/// Drops flags that only repeat their variable or an earlier flag, as those of a printed command do in the shell or
/// script that ran the first one. etcdctl's rules would refuse them, or ask for a password that is known.
pub(super) fn drop_repeated(context: &mut Context) {
    for flag in GLOBAL.iter().filter(|flag| !UNPRINTED.contains(&flag.name)) {
        let mut earlier = std::env::var_os(flag.variable()).map(OsStringExt::into_vec).filter(|text| !text.is_empty());
        context.flags.take_back(flag.name, |value| {
            let is_repeated = earlier.as_ref().is_some_and(|text| text == value || printed(flag.name, text) == value);
            if !is_repeated {
                earlier = Some(value.to_vec());
            }
            is_repeated
        });
    }
}

/// The flags that give access to an archive. Each has a blank before it.
pub(super) fn archive_access(flags: &Flags) -> String {
    let file = |file: Vec<u8>| if file == b"-" { file } else { absolute(&file) };
    let identities = flags.texts("identity").into_iter().map(|one| format!(" --identity {}", word(&file(one))));
    identities.chain(flags.bool("instance-credentials").then(|| " --instance-credentials".to_owned())).collect()
}

pub(super) fn absolute(path: &[u8]) -> Vec<u8> {
    std::path::absolute(path_of(path)).map_or_else(|_| path.to_vec(), |path| path.into_os_string().into_vec())
}

/// One word for a shell. Control characters and invalid UTF-8 need a shell that knows `$'…'`, such as bash.
pub(crate) fn word(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/-_.:,".contains(byte);
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && bytes.iter().all(is_plain) => text.to_owned(),
        Ok(text) if !text.chars().any(char::is_control) => format!("'{}'", text.replace('\'', "'\\''")),
        _ => format!("$'{}'", bytes.escape_ascii()),
    }
}

fn printed(name: &str, value: &[u8]) -> Vec<u8> {
    match name {
        "user" => value.iter().copied().take_while(|byte| *byte != b':').collect(),
        "endpoints" => Vec::from_iter(String::from_utf8_lossy(value).split(',').map(without_user)).join(",").into(),
        _ if FILES.contains(&name) => absolute(value),
        _ => value.to_vec(),
    }
}
