//! Reads the flags of lockstepd that are about certificates, for `pki check`: given directly, within a whole command
//! line, as variables, or in a configuration file. All other flags are left to lockstepd, which checks them when it
//! starts.

use std::fs::File;
use std::io::BufReader;

use lockstep_host::net::tls::{ServerSettings, Settings};
use lockstep_host::net::url;
use lockstep_host::os::errno_text;
use lockstep_host::text::lines::read_all;
use lockstep_host::text::yaml::{self, Node, Value};

use crate::flags::{Flag, Flags, Kind, flag};
use crate::offline::pki::member::Port;

pub(super) static FLAGS: &[Flag] = &[
    flag("config-file", Kind::Text, "", "configuration file of lockstepd"),
    flag("listen-client-urls", Kind::Text, "", "flag of lockstepd"),
    flag("advertise-client-urls", Kind::Text, "", "flag of lockstepd"),
    flag("listen-peer-urls", Kind::Text, "", "flag of lockstepd"),
    flag("initial-advertise-peer-urls", Kind::Text, "", "flag of lockstepd"),
    flag("cert-file", Kind::Text, "", "flag of lockstepd"),
    flag("key-file", Kind::Text, "", "flag of lockstepd"),
    flag("trusted-ca-file", Kind::Text, "", "flag of lockstepd"),
    flag("client-cert-auth", Kind::Bool, "false", "flag of lockstepd"),
    flag("client-crl-file", Kind::Text, "", "flag of lockstepd"),
    flag("client-cert-allowed-cn", Kind::List, "", "flag of lockstepd"),
    flag("client-cert-allowed-hostname", Kind::List, "", "flag of lockstepd"),
    flag("auto-tls", Kind::Bool, "false", "flag of lockstepd"),
    flag("peer-cert-file", Kind::Text, "", "flag of lockstepd"),
    flag("peer-key-file", Kind::Text, "", "flag of lockstepd"),
    flag("peer-client-cert-file", Kind::Text, "", "flag of lockstepd"),
    flag("peer-client-key-file", Kind::Text, "", "flag of lockstepd"),
    flag("peer-trusted-ca-file", Kind::Text, "", "flag of lockstepd"),
    flag("peer-client-cert-auth", Kind::Bool, "false", "flag of lockstepd"),
    flag("peer-crl-file", Kind::Text, "", "flag of lockstepd"),
    flag("peer-cert-allowed-cn", Kind::List, "", "flag of lockstepd"),
    flag("peer-cert-allowed-hostname", Kind::List, "", "flag of lockstepd"),
    flag("peer-skip-client-san-verification", Kind::Bool, "false", "flag of lockstepd"),
    flag("peer-auto-tls", Kind::Bool, "false", "flag of lockstepd"),
    flag("cipher-suites", Kind::List, "", "flag of lockstepd"),
    flag("tls-min-version", Kind::Text, "", "flag of lockstepd"),
    flag("tls-max-version", Kind::Text, "", "flag of lockstepd"),
];

/// The URLs of a member that has no flags for them.
const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

/// Returns the ports of the member whose configuration the user has given. `None`: there is none.
pub(super) fn member(flags: &mut Flags) -> Result<Option<[Port; 2]>, String> {
    let mut line =
        flags.before_dash.map(|start| known_flags(&flags.args[start..])).map(|words| parse(&words)).transpose()?;
    let is_line = line.is_some();
    let is_given = is_line || FLAGS.iter().any(|flag| flags.changed(flag.name));
    if !is_given && !flags.args.is_empty() {
        // The arguments are certificate files.
        return Ok(None);
    }
    let given = line.as_mut().unwrap_or(flags);
    let paths = [given.text("config-file"), variable("config-file").unwrap_or_default()];
    if let Some(path) = paths.iter().find(|path| !path.is_empty()) {
        // As in etcd, the file replaces all flags and variables.
        return ports(&parse(&flags_in_file(path)?)?, true).map(Some);
    }
    let has_variables = read_variables(given)?;
    if !is_given && !has_variables {
        return Ok(None);
    }
    ports(given, is_line || has_variables).map(Some)
}

/// `is_complete`: the member has no other flags, so those that are missing have their defaults.
fn ports(flags: &Flags, is_complete: bool) -> Result<[Port; 2], String> {
    Ok([client_port(flags, is_complete)?, peer_port(flags, is_complete)?])
}

/// The name of a flag's variable.
fn variable_name(flag: &str) -> String {
    format!("ETCD_{}", flag.to_ascii_uppercase().replace('-', "_"))
}

fn variable(flag: &str) -> Option<String> {
    std::env::var_os(variable_name(flag)).map(|value| value.to_string_lossy().into_owned())
}

/// Sets flags from their variables, by etcd's rules: an empty variable has no effect, and a flag must not be given
/// together with its variable. Returns whether there was a variable.
fn read_variables(flags: &mut Flags) -> Result<bool, String> {
    let mut is_any = false;
    for flag in FLAGS {
        let name = variable_name(flag.name);
        let Some(value) = variable(flag.name) else { continue };
        if flags.changed(flag.name) {
            let flag = flag.name;
            return Err(format!("--{flag} and the variable {name} are both set, which lockstepd refuses: unset one"));
        }
        if !value.is_empty() {
            flags.parse(&[format!("--{}={value}", flag.name).into()]).map_err(|why| format!("{name}: {why}"))?;
            is_any = true;
        }
    }
    Ok(is_any)
}

fn client_port(flags: &Flags, is_complete: bool) -> Result<Port, String> {
    let common = Settings {
        cert_file: flags.text("cert-file"),
        key_file: flags.text("key-file"),
        trusted_ca_file: flags.text("trusted-ca-file"),
        crl_file: flags.text("client-crl-file"),
        allowed_common_names: flags.list("client-cert-allowed-cn"),
        allowed_hostnames: flags.list("client-cert-allowed-hostname"),
        ..algorithms(flags)
    };
    let client_cert_auth = flags.bool("client-cert-auth");
    Ok(Port {
        name: "client",
        flags: "--",
        listen_urls: urls(flags, "listen-client-urls", if is_complete { DEFAULT_CLIENT_URL } else { "" })?,
        advertised_urls: urls(flags, "advertise-client-urls", "")?,
        settings: ServerSettings { common, client_cert_auth, skip_client_san_verification: true },
        outgoing: (String::new(), String::new()),
        is_automatic: flags.bool("auto-tls"),
    })
}

fn peer_port(flags: &Flags, is_complete: bool) -> Result<Port, String> {
    let common = Settings {
        cert_file: flags.text("peer-cert-file"),
        key_file: flags.text("peer-key-file"),
        trusted_ca_file: flags.text("peer-trusted-ca-file"),
        crl_file: flags.text("peer-crl-file"),
        allowed_common_names: flags.list("peer-cert-allowed-cn"),
        allowed_hostnames: flags.list("peer-cert-allowed-hostname"),
        ..algorithms(flags)
    };
    let client_cert_auth = flags.bool("peer-client-cert-auth");
    let skip_client_san_verification = flags.bool("peer-skip-client-san-verification");
    Ok(Port {
        name: "peer",
        flags: "--peer-",
        listen_urls: urls(flags, "listen-peer-urls", if is_complete { DEFAULT_PEER_URL } else { "" })?,
        advertised_urls: urls(flags, "initial-advertise-peer-urls", "")?,
        settings: ServerSettings { common, client_cert_auth, skip_client_san_verification },
        outgoing: (flags.text("peer-client-cert-file"), flags.text("peer-client-key-file")),
        is_automatic: flags.bool("peer-auto-tls"),
    })
}

fn algorithms(flags: &Flags) -> Settings {
    Settings {
        min_version: flags.text("tls-min-version"),
        max_version: flags.text("tls-max-version"),
        cipher_suites: flags.list("cipher-suites"),
        ..Settings::default()
    }
}

fn urls(flags: &Flags, name: &str, default: &str) -> Result<Vec<url::Url>, String> {
    let text = Some(flags.text(name)).filter(|text| !text.is_empty()).unwrap_or_else(|| default.to_owned());
    url::parse_list(&text).map_err(|why| format!("--{name}: {why}"))
}

fn parse(words: &[Vec<u8>]) -> Result<Flags, String> {
    let mut flags = Flags::new(&[FLAGS]);
    flags.parse(words)?;
    Ok(flags)
}

/// Picks the known flags from a command line of lockstepd. The values of the others are left out, too, because they do
/// not begin with a dash.
fn known_flags(words: &[Vec<u8>]) -> Vec<Vec<u8>> {
    let mut known = Vec::new();
    let mut words = words.iter().map(|word| String::from_utf8_lossy(word).into_owned());
    while let Some(word) = words.next() {
        let Some(body) = word.strip_prefix("--").or(word.strip_prefix('-')) else { continue };
        let (name, value) = body.split_once('=').map_or((body, None), |(name, value)| (name, Some(value.to_owned())));
        let Some(flag) = FLAGS.iter().find(|flag| flag.name == name) else { continue };
        let value = value.or_else(|| if flag.kind == Kind::Bool { Some("true".to_owned()) } else { words.next() });
        known.push(format!("--{name}={}", value.unwrap_or_default()).into());
    }
    known
}

/// Reads the known flags from a configuration file.
fn flags_in_file(path: &str) -> Result<Vec<Vec<u8>>, String> {
    let file = File::open(path).map_err(|error| format!("open {path}: {}", errno_text(&error)))?;
    let text = read_all(BufReader::new(file)).map_err(|error| format!("{path}: {error}"))?;
    let document = yaml::parse(&text).map_err(|error| format!("{path}:{}: {}", error.line, error.text))?;
    let mut words = Vec::new();
    if let Some(root) = document.root.filter(|root| !root.value.is_null()) {
        if !matches!(root.value, Value::Map(_)) {
            return Err(format!("{path}:{}: expected lines of the form \"key: value\"", root.line));
        }
        collect("", &root, &mut words);
    }
    Ok(words)
}

/// The flag that a key of the configuration file sets, if it is one of [`FLAGS`]. Sections have shorter names for their
/// flags than the command line, and a flag of a section has no effect outside of it.
fn flag_of(section: &str, key: &str) -> Option<String> {
    const OUTSIDE: [&str; 5] = ["-urls", "-crl-file", "cipher-suites", "tls-min-version", "tls-max-version"];
    let name = match section {
        "client-transport-security" if key == "allowed-hostname" => format!("client-cert-{key}"),
        "peer-transport-security" if key.starts_with("allowed-") => format!("peer-cert-{key}"),
        "peer-transport-security" => format!("peer-{key}"),
        "client-transport-security" | "" => key.to_owned(),
        _ => return None,
    };
    let is_outside = OUTSIDE.iter().any(|end| name.ends_with(end));
    let is_known = FLAGS.iter().any(|flag| flag.name == name && name != "config-file");
    (is_known && is_outside == section.is_empty()).then_some(name)
}

/// Adds the flags in a section of the configuration file.
fn collect(section: &str, node: &Node, words: &mut Vec<Vec<u8>>) {
    let Value::Map(nodes) = &node.value else { return };
    for [key, value] in nodes.as_chunks().0 {
        let Value::Text { text: key, .. } = &key.value else { continue };
        let key = key.to_ascii_lowercase();
        let text = match &value.value {
            Value::Map(_) => {
                collect(if key == "<<" { section } else { &key }, value, words);
                continue;
            }
            _ if value.value.is_null() => continue,
            Value::Text { text, .. } => text.to_string(),
            Value::List(items) => {
                let texts = items.iter().filter_map(|item| match &item.value {
                    Value::Text { text, .. } => Some(text.to_string()),
                    _ => None,
                });
                texts.collect::<Vec<_>>().join(",")
            }
        };
        words.extend(flag_of(section, &key).map(|name| format!("--{name}={text}").into()));
    }
}
