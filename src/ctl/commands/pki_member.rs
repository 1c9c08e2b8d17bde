//! Reads the flags of lockstepd that protect its ports, for `pki check` and `import --check`: given directly, within a
//! whole command line, as variables, or in a configuration file. All other flags are left to lockstepd, which checks
//! them when it starts.

use std::fs::File;
use std::io::BufReader;

use lockstep_host::net::tls::protection::{self, ListenUrls};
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
    flag("tls-min-version", Kind::Text, "TLS1.2", "flag of lockstepd"),
    flag("tls-max-version", Kind::Text, "", "flag of lockstepd"),
];

/// Further flags that the rules on protection look at. `pki check` does not take them directly.
static INDIRECT_FLAGS: &[Flag] = &[
    flag("listen-client-http-urls", Kind::Text, "", ""),
    flag("listen-metrics-urls", Kind::Text, "", ""),
    flag("proxy", Kind::Text, "off", ""),
    flag("host-whitelist", Kind::Text, "*", ""),
    flag("enable-grpc-gateway", Kind::Bool, "true", ""),
];

/// The URLs of a member that has no flags for them.
const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";
/// What the rules on protection get in place of URLs that are not known. It gives every flag its effect.
const UNKNOWN_URL: &str = "https://localhost:1";
/// etcd lacks this flag, so a configuration file does not replace it.
const OWN_FLAG: &str = "client-cert-allowed-cn";

/// The part of a member's configuration that protects its ports.
pub(super) struct MemberSecurity {
    pub clients: Port,
    pub peers: Port,
    /// The error with which lockstepd would refuse protection without effect.
    pub refusal: Option<String>,
}

/// Reads the configuration that the user of `pki check` has given. `None`: there is none.
pub(super) fn member(flags: &Flags) -> Result<Option<MemberSecurity>, String> {
    let words = match flags.before_dash {
        Some(start) => known_flags(&flags.args[start..]),
        None => FLAGS.iter().flat_map(|flag| words_of(flags, flag.name)).collect(),
    };
    let is_line = flags.before_dash.is_some();
    let is_given = is_line || !words.is_empty();
    if !is_given && !flags.args.is_empty() {
        // The arguments are certificate files.
        return Ok(None);
    }
    let mut given = parse(&words)?;
    let paths = [given.text("config-file"), variable("config-file").unwrap_or_default()];
    if let Some(path) = paths.iter().find(|path| !path.is_empty()) {
        return with_file(path, &given).map(Some);
    }
    let has_variables = read_variables(&mut given)?;
    if !is_given && !has_variables {
        return Ok(None);
    }
    security(&given, is_line || has_variables).map(Some)
}

/// The error with which lockstepd would refuse the command line of a running etcd. The etcd's variables are not known,
/// so the URLs that it advertises stand in for listening URLs that the line lacks. A configuration file is not judged.
pub(super) fn refusal_of_line(line: &[Vec<u8>], client_urls: &[String], peer_urls: &[String]) -> Option<String> {
    let flags = parse(&known_flags(line)).ok().filter(|flags| !asks(flags, "config-file"))?;
    refusal(&flags, &client_urls.join(","), &peer_urls.join(",")).ok()?
}

/// As in etcd, the file replaces the flags of `line`, and the variables.
fn with_file(path: &str, line: &Flags) -> Result<MemberSecurity, String> {
    let variables = all_flags().filter_map(|flag| Some(format!("--{}={}", flag.name, variable(flag.name)?)));
    let mut environment = parse(&[])?;
    // An invalid variable does not matter beside a file.
    variables.for_each(|word| _ = environment.parse(&[word.into()]));
    let file = parse(&[flags_in_file(path)?, words_of(line, OWN_FLAG), words_of(&environment, OWN_FLAG)].concat())?;
    let replaced = |name: &str| match asks(line, name) {
        true => Some(format!("--{name}")),
        false => asks(&environment, name).then(|| variable_name(name)),
    };
    let mut member = security(&file, true)?;
    member.refusal = member.refusal.or(protection::check_file(path, |name| asks(&file, name), replaced).err());
    Ok(member)
}

/// `is_complete`: the member has no other flags, so those that are missing have their defaults.
fn security(flags: &Flags, is_complete: bool) -> Result<MemberSecurity, String> {
    let refusal = match is_complete {
        true => refusal(flags, DEFAULT_CLIENT_URL, DEFAULT_PEER_URL)?,
        false => refusal(flags, UNKNOWN_URL, UNKNOWN_URL)?,
    };
    Ok(MemberSecurity { clients: client_port(flags, is_complete)?, peers: peer_port(flags, is_complete)?, refusal })
}

/// Applies the server's rules on protection. The URLs count for a port that has no flag for them. Fails for an invalid
/// URL.
fn refusal(flags: &Flags, client_urls: &str, peer_urls: &str) -> Result<Option<String>, String> {
    let clients = [urls(flags, "listen-client-urls", client_urls)?, urls(flags, "listen-client-http-urls", "")?];
    let peers = urls(flags, "listen-peer-urls", peer_urls)?;
    let metrics = urls(flags, "listen-metrics-urls", "")?;
    let listening = ListenUrls { clients: &clients.concat(), peers: &peers, metrics: &metrics };
    Ok(protection::check(|name| asks(flags, name), listening).err())
}

/// Whether a flag has a value other than its default.
fn asks(flags: &Flags, name: &str) -> bool {
    all_flags().any(|flag| flag.name == name && !["", "[]", flag.default].contains(&flags.value(name).show().as_str()))
}

fn all_flags() -> impl Iterator<Item = &'static Flag> {
    FLAGS.iter().chain(INDIRECT_FLAGS)
}

/// The words that give a flag the values that it has got.
fn words_of(flags: &Flags, name: &str) -> Vec<Vec<u8>> {
    flags.texts(name).iter().map(|text| [format!("--{name}=").as_bytes(), text].concat()).collect()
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
    for flag in all_flags() {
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
    let mut listen_urls = urls(flags, "listen-client-urls", if is_complete { DEFAULT_CLIENT_URL } else { "" })?;
    // These URLs use the certificate of the client port, too.
    for name in ["listen-client-http-urls", "listen-metrics-urls"] {
        listen_urls.extend(urls(flags, name, "")?.into_iter().filter(url::Url::is_tls));
    }
    Ok(Port {
        name: "client",
        flags: "--",
        listen_urls,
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
    let mut flags = Flags::new(&[FLAGS, INDIRECT_FLAGS]);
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
        let Some(flag) = all_flags().find(|flag| flag.name == name) else { continue };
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

/// The flag that a key of the configuration file sets, if it is a known one. Sections have shorter names for their
/// flags than the command line, and a flag of a section has no effect outside of it.
fn flag_of(section: &str, key: &str) -> Option<String> {
    const OUTSIDE: [&str; 7] = ["-urls", "-crl-file", "cipher-suites", "-version", "proxy", "-whitelist", "-gateway"];
    let name = match section {
        "client-transport-security" if key.starts_with("allowed-") => format!("client-cert-{key}"),
        "peer-transport-security" if key.starts_with("allowed-") => format!("peer-cert-{key}"),
        "peer-transport-security" => format!("peer-{key}"),
        "client-transport-security" | "" => key.to_owned(),
        _ => return None,
    };
    let is_outside = OUTSIDE.iter().any(|end| name.ends_with(end));
    let is_known = all_flags().any(|flag| flag.name == name && name != "config-file");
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
