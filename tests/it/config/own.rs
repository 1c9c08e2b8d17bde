//! Each value of a flag that etcd lacks takes effect or gets a warning, also beside a configuration file.

use lockstep_server::config::flags::{FlagDef, Kind, Status, env_name};
use lockstep_server::config::{self, Loaded, Note, defs};

use crate::util::oracle::Etcd;
use crate::util::process::{command, run_to_end};

const KEY: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

/// `words` are flags and variables. Without `lines` there is no file.
fn load(lines: &str, words: &str) -> Loaded {
    try_load(lines, words).unwrap_or_else(|failed| panic!("{words}: {failed}"))
}

fn try_load(lines: &str, words: &str) -> Result<Loaded, String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, lines).expect("a file");
    let (mut args, env): (Vec<_>, Vec<_>) =
        words.split_whitespace().map(str::to_owned).partition(|it| it.starts_with('-'));
    args.extend((!lines.is_empty()).then(|| format!("--config-file={}", file.path().display())));
    let env = env.iter().filter_map(|word| word.split_once('=')).map(|(name, value)| (name.into(), value.into()));
    config::load(&args, &Vec::from_iter(env)).map_err(|failed| format!("{failed:?}"))
}

fn warnings(loaded: &Loaded) -> String {
    let texts = loaded.notes.iter().filter_map(|note| match note {
        Note::IgnoredKey { key: name, reason, .. } | Note::IgnoredEnv { name, reason } => {
            Some(format!("{name}: {reason}\n"))
        }
        Note::UnrecognizedEnv(pair) => Some(format!("{pair}\n")),
        _ => None,
    });
    texts.collect()
}

/// A valid value that is not the default.
fn sample(def: &FlagDef) -> &'static str {
    match (def.name, def.kind) {
        ("archive-recipient", _) => KEY,
        ("audit-log-on-failure", _) => "refuse",
        ("audit-log-rotation-config-json", _) => r#"{"maxsize":7}"#,
        (_, Kind::Bool) if def.default == "true" => "false",
        (_, Kind::Bool) => "true",
        (_, Kind::Duration) => "77s",
        (_, Kind::Text | Kind::List) => "/sample",
        (_, Kind::Urls) => "http://sample:1",
        _ => "77",
    }
}

#[test]
fn each_takes_effect_as_a_flag_and_as_a_variable_with_and_without_a_file() {
    const IN_FILE: &str = "force-new-cluster: true\nclient-transport-security: {cert-file: c}\n\
        listen-client-http-urls: https://127.0.0.1:1";
    for def in defs::own() {
        let needed = ["audit-log", "backup-dir", "archive-url"].into_iter().filter(|name| *name != def.name);
        let needed = String::from_iter(needed.map(|name| format!("--{name}=/{name} ")))
            + "--force-new-cluster --cert-file=c --listen-client-http-urls=https://127.0.0.1:1";
        let given =
            [format!("--{}", def.name), env_name(def.name)].map(|name| format!("{needed} {name}={}", sample(&def)));
        let expected = load("", &given[0]).config;
        assert_ne!(expected, load("", &needed).config, "{}", def.name);
        for (lines, words) in ["", IN_FILE].iter().flat_map(|it| given.iter().map(move |words| (it, words))) {
            let loaded = load(lines, words);
            assert_eq!((&loaded.config, &*warnings(&loaded)), (&expected, ""), "{lines} {words}");
        }
    }
}

#[test]
fn a_value_without_effect_gets_a_warning() {
    // The file, what is beside it, the flags that mean the same, and the beginning of the warnings.
    #[rustfmt::skip]
    let cases = [
        ("audit-log: /a", "--audit-log=/b", "--audit-log=/a", "--audit-log: --audit-log is ignored, because line 1 "),
        ("audit-log: /a", "--audit-log=/a", "--audit-log=/a", ""),
        ("root-password-file: ''", "--root-password-file=/a", "--root-password-file=/a", ""),
        ("{}", "--audit-log=/a ETCD_AUDIT_LOG=/b", "--audit-log=/a", "ETCD_AUDIT_LOG: --audit-log is set, too"),
        ("{}", "ETCD_BACKUP_RETENTION=7 --auto-defrag", "--auto-defrag", "ETCD_BACKUP_RETENTION: invalid value"),
        ("{}", "--backup-interval=1h", "", "--backup-interval: --backup-interval needs --backup-dir"),
        ("{}", "--archive-url=/a --archive-recipient=age1typo", "", "--archive-url: --archive-recipient"),
        ("{}", "ETCD_BACKUP_DIR=/a ETCD_BACKUP_RETENTION=365d", "", "ETCD_BACKUP_DIR: invalid value"),
        ("{}", "ETCD_AUDIT_LOG=", "", "ETCD_AUDIT_LOG="),
        ("{}", "ETCD_AUDIT_LOGS=/a", "", "ETCD_AUDIT_LOGS="),
        ("{}", "--audit-log=/a --audit-log=/b", "--audit-log=/b", "--audit-log: it is repeated"),
        ("", "--audit-log=/a --audit-log=/b", "--audit-log=/b", "--audit-log: it is repeated"),
        ("", "--root-password-file=", "", "--root-password-file: it is empty"),
        ("root-password-file:", "", "", "root-password-file: it is empty"),
        ("", "--root-password-file=/a ETCD_ROOT_PASSWORD_FILE=/b", "--root-password-file=/a", "ETCD_ROOT_PASSWORD"),
        ("", "--proxy=on --audit-log=/a", "--proxy=on --audit-log=/a", "--audit-log: it has no effect on a proxy"),
    ];
    for (lines, words, same, warning) in cases {
        let loaded = load(lines, words);
        assert_eq!(loaded.config, load("", same).config, "{lines} {words}");
        let found = warnings(&loaded);
        assert!(found.starts_with(warning) && found.is_empty() == warning.is_empty(), "{lines} {words}: {found}");
    }
}

#[test]
fn an_invalid_value_stops_the_start_if_its_default_would_harm_data() {
    for (lines, words, flag) in [
        ("archive-url: /a", "--archive-recipient=age1typo", "--archive-recipient"),
        ("archive-url: /a", "ETCD_ARCHIVE_RETENTION=long", "ETCD_ARCHIVE_RETENTION"),
        ("backup-dir: /a", "ETCD_BACKUP_RETENTION=365d", "ETCD_BACKUP_RETENTION"),
    ] {
        assert!(try_load(lines, words).is_err_and(|why| why.contains(flag)), "{words}");
    }
}

/// A new flag that the table does not mark would be dropped beside a file.
#[test]
fn the_table_knows_which_flags_etcd_lacks() {
    let etcds = [Etcd::V37, Etcd::V36, Etcd::V35Newest, Etcd::V34].map(|etcd| etcd.program("etcd"));
    let Some(etcds) = Option::<Vec<_>>::from_iter(etcds) else { return };
    let dir = tempfile::tempdir().expect("a folder");
    let mut unknown = Vec::from_iter(defs::SECTIONS.iter().flat_map(|section| section.flags));
    unknown.retain(|def| def.status == Status::Works);
    for etcd in etcds {
        // etcd names the first flag that it lacks.
        let mut rest = std::mem::take(&mut unknown);
        loop {
            let value = |def: &FlagDef| if def.kind == Kind::Origins { "*" } else { def.default };
            let flags = Vec::from_iter(rest.iter().map(|def| format!("--{}={}", def.name, value(def))));
            let args = Vec::from_iter(flags.iter().map(String::as_str).chain(["--version"]));
            let ended = run_to_end(command(&etcd, dir.path(), &args, &[]));
            let is_named = |def: &&FlagDef| ended.stderr.contains(&format!("not defined: -{}\n", def.name));
            let Some(at) = rest.iter().position(is_named) else {
                assert_eq!(ended.code, Some(0), "{}", ended.stderr);
                break;
            };
            unknown.push(rest.remove(at));
        }
    }
    let unmarked = unknown.iter().map(|def| def.name).filter(|name| defs::own().all(|own| own.name != *name));
    assert_eq!(Vec::from_iter(unmarked), [""; 0]);
}

/// etcd starts with each of the refused settings, and admits everybody.
#[test]
fn protection_is_obeyed_or_refused() {
    let urls = |urls: &str| format!("--listen-client-urls={urls} --advertise-client-urls={urls}");
    let (tls, both) = (urls("https://127.0.0.1:1"), urls("https://127.0.0.1:1,http://127.0.0.1:2"));
    let (files, peers) = ("--cert-file=c --key-file=k", "--peer-client-cert-auth --peer-trusted-ca-file=ca");
    let metrics = format!("{files} --trusted-ca-file=ca --listen-metrics-urls=https://127.0.0.1:3");
    let in_file = "client-transport-security: {cert-file: c, key-file: k}\nlisten-client-urls: https://127.0.0.1:1";
    for (lines, words, refusal) in [
        ("", format!("{tls} --auto-tls"), ""),
        ("", format!("{tls} --auto-tls --trusted-ca-file=ca"), "--auto-tls verifies nobody"),
        ("", format!("{tls} --auto-tls --client-cert-allowed-cn=a"), "--auto-tls verifies nobody"),
        ("", format!("--peer-auto-tls {peers}"), "--peer-auto-tls verifies nobody"),
        ("", format!("{tls} --auto-tls {files} --trusted-ca-file=ca"), ""),
        ("", "--client-cert-auth --trusted-ca-file=ca".to_owned(), "--listen-client-urls has no https URL"),
        ("", format!("{metrics} --client-cert-auth"), "--listen-client-urls has no https URL"),
        ("", metrics.clone(), ""),
        ("", files.to_owned(), "--listen-client-urls has no https URL"),
        ("", "--client-cert-auth=false ETCD_CERT_FILE=".to_owned(), ""),
        ("", format!("{tls} {files} {peers}"), "--listen-peer-urls has no https URL"),
        // The first round of a move to TLS.
        ("", format!("{both} {files} --client-cert-auth --trusted-ca-file=ca {peers}"), ""),
        (in_file, "--client-cert-auth".to_owned(), "--client-cert-auth would have no effect"),
        (in_file, "ETCD_TRUSTED_CA_FILE=ca".to_owned(), "ETCD_TRUSTED_CA_FILE would have no effect"),
        (in_file, "--enable-grpc-gateway=false".to_owned(), "move this setting into that file"),
        (in_file, "--cert-file=other ETCD_CLIENT_CERT_AUTH=false".to_owned(), ""),
        ("", "--auto-compaction-mode=revision --auto-compaction-retention=1h".to_owned(), "would never compact"),
    ] {
        let said = try_load(lines, &words).err().unwrap_or_default();
        assert!(said.contains(refusal) && said.is_empty() == refusal.is_empty(), "{words}: {said}");
    }
}
