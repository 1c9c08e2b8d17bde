//! `pki`: makes, renews, revokes, shows and checks certificates. The work is done in `offline/pki/`.

use lockstep_host::net::dialer::{Address, Dialer};
use lockstep_host::net::stream::Stream;
use lockstep_host::net::tls::details::{File, RevocationList};
use lockstep_host::net::tls::{Protocol, date, now_s};
use serde_json::{Value, json};

use super::pki_member::{self, MemberSecurity, member};
use super::snapshot::failed;
use crate::client::{Settings, block_on};
use crate::flags::{Flag, Flags, Kind as Of, flag};
use crate::offline::pki::authority::{self, Choice};
use crate::offline::pki::check::{Finding, Level, check as check_files, days_left, describe};
use crate::offline::pki::issue::{self, Kind};
use crate::offline::pki::{Made, files, renew, revoke};
use crate::printer::Format;
use crate::{Context, Failure, code, emit, missing};

/// Parts of the errors of connections, and what to do about them.
const WAYS_OUT: [(&str, &str); 5] = [
    ("tls: certificate required", "name a certificate with --cert and --key"),
    ("remote error: tls: ", "issue this client another certificate"),
    ("signed by unknown authority", "name the file of its CA with --cacert"),
    ("certificate is valid for", "issue the server another certificate, with this host in --hosts"),
    ("certificate has expired", "renew the server's certificate"),
];

/// The default of `--dir`, and of the files to show and to check.
const DIR: &str = "pki";

/// Keeps clients off the peer port. The common name would not do: with `--name` it differs between members, so a later
/// member would be refused. This host is in each member's certificate, also in those of earlier releases and kubeadm.
const MEMBERS_ONLY: &str = "--peer-cert-allowed-hostname=localhost";

const DIR_FLAG: Flag = flag("dir", Of::Text, DIR, "folder for the files");
const CA: Flag = flag("ca", Of::Text, "", "certificate of the CA (default: ca.pem or ca.crt in the same folder)");
const CA_KEY: Flag = flag("ca-key", Of::Text, "", "private key of the CA (default: next to its certificate)");

pub(crate) static CA_FLAGS: &[Flag] = &[
    DIR_FLAG,
    flag("name", Of::Text, "", "name of the CA (default: \"lockstep CA\" and the date)"),
    flag("years", Of::Int, "10", "how long it is valid"),
    flag("force", Of::Bool, "false", "replace an existing CA, whose certificates nobody accepts afterwards"),
];
pub(crate) static CA_LONG: &str =
    "Makes ca.pem, which all members and clients get, and ca-key.pem, which issues certificates.
Keep the key away from the members. A CA made by cfssl, openssl or kubeadm can be used instead: name it with --ca.
";

pub(crate) static ISSUE_FLAGS: &[Flag] = &[
    DIR_FLAG,
    CA,
    CA_KEY,
    flag("hosts", Of::List, "", "host names and IP addresses of the machine (this machine itself is always included)"),
    flag("name", Of::Text, "", "common name, and name of the files (default: server, peer or client)"),
    flag("no-common-name", Of::Bool, "false", "a certificate that names no user, such as for a proxy"),
    flag("years", Of::Int, "1", "how long it is valid"),
    flag("force", Of::Bool, "false", "replace existing files"),
];
pub(crate) static ISSUE_LONG: &str =
    "server: for the client port of a member; peer: for its peer port; client: for lockstepctl,
etcdctl and applications. --hosts has every name and address by which others reach the member. A client needs none.

For each member, make a folder with everything that its machine needs:
$ lockstepctl pki issue server peer --ca pki/ca.pem --dir m1 --hosts m1.example.com,10.0.0.1
";

pub(crate) static RENEW_FLAGS: &[Flag] = &[
    CA,
    CA_KEY,
    flag("key-file", Of::Text, "", "private key of the certificate (default: next to it)"),
    flag("keep-key", Of::Bool, "false", "do not make a new private key"),
    flag("years", Of::Int, "0", "how long it is valid (0: as long as before)"),
];
pub(crate) static RENEW_LONG: &str =
    "Replaces each certificate by one with the same names and purposes, new dates and a new key.
A running lockstepd notices this and uses the new files at once.

A CA keeps its key, so the certificates that it has issued stay valid. But copy the new ca.pem to all members and
clients: those that still have the old one refuse these certificates after its end date.
";

pub(crate) static REVOKE_FLAGS: &[Flag] = &[DIR_FLAG, CA, CA_KEY];
pub(crate) static REVOKE_LONG: &str =
    "Adds certificates to the file ca.crl next to the CA, which members read. A certificate whose
file is lost can be named by its serial number, such as 0x1f. Without 0x, the number can be hexadecimal, as `pki show`
and openssl print it, or decimal, as cfssl prints it. If it can be both, the certificates next to the CA decide. If they
do not, nothing is revoked, and the error says what to write.

Without arguments, makes an empty list if there is none. Members need the file when they start, and notice later
changes.
";

pub(crate) static SHOW_LONG: &str =
    "Shows certificates of any origin, and lists of revoked certificates. For a folder, shows \
                              all certificates in it.
";

pub(crate) static CHECK_FLAGS: &[Flag] = pki_member::FLAGS;
pub(crate) static CHECK_LONG: &str = "Without flags, checks the certificates in files or folders: dates, keys and CA.

With flags of lockstepd or its --config-file, checks whether its certificates fit this configuration, and whether
lockstepd would refuse protection without effect. A whole command line can follow --:
$ lockstepctl pki check -- lockstepd --name m1 --cert-file server.pem ...

Like lockstepd, it reads the variables ETCD_... as well, unless files are named. For an environment file:
$ (set -a; . /etc/lockstep/lockstepd.conf; lockstepctl pki check)

With --endpoints, connects to these servers, with --cacert, --cert and --key.

Prints a line for each finding.
";

pub(crate) fn ca(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    if !flags.args.is_empty() {
        return Err(Failure::new(code::BAD_ARGS, "pki ca takes no arguments: use --dir and --name"));
    }
    let (dir, name) = (flags.text("dir"), flags.text("name"));
    let made = authority::make(&dir, &name, flags.int("years"), flags.bool("force")).map_err(failed)?;
    let file = &made.cert_file;
    report(&made);
    let next = format!("{} pki issue server peer client --dir {dir} --hosts NAME,ADDRESS", context.program);
    let usage = format!("lockstepd --trusted-ca-file={file} --peer-trusted-ca-file={file} {MEMBERS_ONLY}");
    emit(format!("use: {usage}\nnext: {next}\n").as_bytes());
    Ok(())
}

pub(crate) fn issue(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let refused = |text: &str| Failure::new(code::BAD_ARGS, text);
    let kinds = flags.args.iter().map(|name| Kind::parse(&String::from_utf8_lossy(name))).collect::<Option<Vec<_>>>();
    let kinds = kinds.filter(|kinds| !kinds.is_empty());
    let kinds = kinds.ok_or_else(|| refused("pki issue expects server, peer or client, or several of them"))?;
    if kinds.len() > 1 && flags.changed("name") {
        return Err(refused("--name needs a single certificate, because it is also the name of the files"));
    }
    let request = issue::Request {
        dir: flags.text("dir"),
        name: flags.text("name"),
        is_nameless: flags.bool("no-common-name"),
        hosts: flags.list("hosts").iter().map(|host| host.trim().to_owned()).collect(),
        years: flags.int("years"),
        is_forced: flags.bool("force"),
    };
    let authority = choice(flags).open(&request.dir).map_err(failed)?;
    let is_single = kinds.len() == 1;
    for kind in kinds {
        let mut request = request.clone();
        if kind == Kind::Client && !is_single {
            // The hosts are those of the member, and clients use this certificate on other machines.
            request.hosts.clear();
        }
        let made = issue::issue(&authority, kind, &request).map_err(failed)?;
        let trusted = issue::trusted_ca_file(&authority, &request.dir).map_err(failed)?;
        report(&made);
        let (cert, key) = (&made.cert_file, made.key_file.as_deref().unwrap_or_default());
        let usage = match kind {
            Kind::Server => format!(
                "lockstepd --cert-file={cert} --key-file={key} --trusted-ca-file={trusted} --client-cert-auth\n     \
                 with https:// in --listen-client-urls and --advertise-client-urls"
            ),
            Kind::Peer => format!(
                "lockstepd --peer-cert-file={cert} --peer-key-file={key} --peer-trusted-ca-file={trusted} \
                 --peer-client-cert-auth {MEMBERS_ONLY}\n     with https:// in --listen-peer-urls, \
                 --initial-advertise-peer-urls and --initial-cluster\n     the last flag keeps clients out: the \
                 certificates of all members must name localhost, and those of clients must not"
            ),
            Kind::Client => format!("{} --cert={cert} --key={key} --cacert={trusted}", context.program),
        };
        emit(format!("use: {usage}\n").as_bytes());
        if kind == Kind::Client && request.hosts.iter().any(|host| host.eq_ignore_ascii_case("localhost")) {
            eprintln!(
                "Warning: {cert} names localhost, so a peer port with {MEMBERS_ONLY} takes it for a member's: issue \
                 it again without --hosts"
            );
        }
    }
    Ok(())
}

pub fn renew(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let paths = paths(flags)?;
    let named = |name: &str| Some(flags.text(name)).filter(|path| !path.is_empty());
    if paths.is_empty() || (paths.len() > 1 && named("key-file").is_some()) {
        return Err(Failure::new(
            code::BAD_ARGS,
            "pki renew expects certificate files, and a single one with --key-file",
        ));
    }
    let request = renew::Request {
        ca: choice(flags),
        key_file: named("key-file"),
        keeps_key: flags.bool("keep-key"),
        years: Some(flags.int("years")).filter(|years| *years != 0),
    };
    for path in paths {
        report(&renew::renew(&path, &request).map_err(failed)?);
    }
    Ok(())
}

pub fn revoke(context: &mut Context) -> Result<(), Failure> {
    let flags = &context.flags;
    let authority = choice(flags).open(&flags.text("dir")).map_err(failed)?;
    let revoke::Written { path, count, notes } = revoke::revoke(&authority, &texts(flags)).map_err(failed)?;
    let notes: String = notes.iter().map(|note| format!("  {note}\n")).collect();
    let usage = format!("lockstepd --client-crl-file={path} --peer-crl-file={path}");
    emit(format!("{path}: {count} revoked\n{notes}use: {usage}\n").as_bytes());
    Ok(())
}

pub fn show(context: &mut Context) -> Result<(), Failure> {
    context.printer.choose(&context.flags.text("write-out"), false)?;
    let (mut text, mut rows, mut shown) = (String::new(), Vec::new(), Vec::new());
    for path in paths_or_default(&context.flags)? {
        let all = match File::read(&path).map_err(failed)? {
            File::Certificates(all) => all,
            File::Lists(lists) => {
                for list in lists {
                    let (lines, row, json) = describe_list(&path, &list);
                    text.push_str(&lines);
                    rows.push(row);
                    shown.push(json);
                }
                continue;
            }
        };
        for details in all {
            let certificate = &details.certificate;
            let (from, until) = (date(certificate.not_before_s), date(certificate.not_after_s));
            let (names, usages, days) = (details.names(), details.usages.join(", "), days_left(certificate));
            let (subject, issuer, serial) = (&details.subject.text, &details.issuer.text, certificate.serial_text());
            let is_ca = if details.is_ca { ", CA" } else { "" };
            let lines = [
                ("subject", format!("{subject}{is_ca}")),
                ("issuer", issuer.clone()),
                ("names", names.join(", ")),
                ("valid", format!("{from} to {until}, {days} days left")),
                ("usage", usages.clone()),
                ("key", details.key.to_string()),
                ("serial", serial.clone()),
            ];
            text.push_str(&paragraph(&path, &lines));
            rows.push(vec![path.clone(), subject.clone(), names.join("\n"), until.clone(), days.to_string(), usages]);
            shown.push(json!({
                "file": path, "subject": subject, "issuer": issuer, "commonName": certificate.common_name,
                "names": names, "notBefore": from, "notAfter": until, "daysLeft": days, "usages": details.usages,
                "isCA": details.is_ca, "key": details.key.to_string(), "serial": serial,
            }));
        }
    }
    if context.printer.format == Format::Simple {
        emit(text.as_bytes());
        return Ok(());
    }
    context.printer.listing(
        &["file", "subject", "names", "valid until", "days left", "usage"],
        rows,
        &Value::from(shown),
    )
}

/// Writes what is known about a file. Leaves out empty values.
fn paragraph(path: &str, lines: &[(&str, String)]) -> String {
    let lines = lines.iter().filter(|(_, value)| !value.is_empty());
    let lines = lines.map(|(name, value)| format!("  {:<8} {value}\n", format!("{name}:")));
    format!("{path}\n{}", lines.collect::<String>())
}

/// Describes a list of revoked certificates: as text, as a row of the table of certificates, and as JSON.
fn describe_list(path: &str, list: &RevocationList) -> (String, Vec<String>, Value) {
    let (issuer, from) = (&list.issuer.text, date(list.made_s));
    let until = list.next_s.map(date).unwrap_or_default();
    let days = list.next_s.map(|next_s| (next_s - now_s()).div_euclid(86_400).to_string()).unwrap_or_default();
    let valid = if until.is_empty() { format!("from {from}") } else { format!("{from} to {until}, {days} days left") };
    let entries = list.revoked.iter().map(|entry| (entry.serial_text(), date(entry.since_s)));
    let entries: Vec<(String, String)> = entries.collect();
    let mut lines = vec![("issuer", issuer.clone()), ("valid", valid)];
    lines.extend(entries.iter().map(|(serial, since)| ("revoked", format!("{serial}, on {since}"))));
    let serials: Vec<&str> = entries.iter().map(|(serial, _)| serial.as_str()).collect();
    let revoked = entries.iter().map(|(serial, since)| json!({ "serial": serial, "since": since }));
    let json = json!({
        "file": path, "issuer": issuer, "notBefore": from, "notAfter": until,
        "revoked": revoked.collect::<Value>(),
    });
    let row = vec![path.to_owned(), issuer.clone(), serials.join("\n"), until, days, "revoked".to_owned()];
    (paragraph(path, &lines), row, json)
}

pub fn check(context: &mut Context) -> Result<(), Failure> {
    context.printer.choose(&context.flags.text("write-out"), false)?;
    let trusted = context.flags.text("cacert");
    let found = if context.flags.changed("endpoints") {
        missing::disable();
        let settings = Settings::read(context)?;
        let connect = |endpoint: &String| {
            let address = settings.dialing.address(endpoint);
            block_on(check_endpoint(endpoint, &address, &settings.dialing.dialer))
        };
        settings.endpoints.iter().map(connect).collect()
    } else if let Some(MemberSecurity { clients, peers, refusal }) = member(&context.flags).map_err(failed)? {
        let mut found = Vec::from_iter(refusal.map(|why| Finding::error(format!("lockstepd would not start: {why}"))));
        found.extend([&clients, &peers].into_iter().flat_map(|port| port.check(&trusted)));
        found.extend(peers.check_beside(&clients));
        match found.is_empty() {
            true => vec![Finding::ok("this configuration does not use TLS")],
            false => found,
        }
    } else {
        check_files(&paths_or_default(&context.flags)?, &trusted)
    };
    if context.printer.format == Format::Simple {
        let line = |finding: &Finding| format!("{}: {}\n", finding.level.name(), finding.text);
        emit(found.iter().map(line).collect::<String>().as_bytes());
    } else {
        let row = |finding: &Finding| vec![finding.level.name().to_owned(), finding.text.clone()];
        let shown = found.iter().map(|finding| json!({ "level": finding.level.name(), "text": finding.text }));
        context.printer.listing(&["level", "finding"], found.iter().map(row).collect(), &shown.collect())?;
    }
    match found.iter().any(|finding| finding.level == Level::Error) {
        true => Err(Failure::silent(code::ERROR)),
        false => Ok(()),
    }
}

async fn check_endpoint(endpoint: &str, address: &Address, dialer: &Dialer) -> Finding {
    let refused = |why: String| {
        let way_out = WAYS_OUT.iter().find(|(part, _)| why.contains(part));
        Finding::error(format!("{endpoint}: {why}{}", way_out.map(|(_, text)| format!(": {text}")).unwrap_or_default()))
    };
    let stream = match dialer.dial(address, Protocol::Http1).await {
        Ok(stream) => stream,
        Err(why) => return refused(why.to_string()),
    };
    let Stream::Tls(stream) = stream else {
        return Finding::warning(format!("{endpoint}: this connection is not encrypted: use https://"));
    };
    // The server may refuse this client's certificate after the handshake. Some servers only close the connection.
    match dialer.request(address, "GET", "/version").await {
        Ok((1.., _)) => {}
        Err(why) if why.contains("tls: ") => return refused(why),
        _ => return refused("closed after the handshake: the log of the server has the reason".to_owned()),
    }
    let Some(certificate) = stream.peer_certificate() else {
        return Finding::error(format!("{endpoint}: the server's certificate is malformed: issue another"));
    };
    Finding::of_dates(endpoint, certificate).unwrap_or_else(|| {
        let (name, hosts, days) = (certificate.name(), certificate.hosts().join(", "), days_left(certificate));
        let until = date(certificate.not_after_s);
        Finding::ok(format!("{endpoint}: {name} for {hosts}, valid until {until} ({days} days)"))
    })
}

/// Prints what was made.
fn report(made: &Made) {
    let Made { cert_file, key_file, details, ends_with_ca } = made;
    let mut text = format!("{cert_file}: {}\n", describe(details));
    if *ends_with_ca {
        text.push_str(
            "  its CA ends at the same time: renew the CA first, and then this certificate, for a later date\n",
        );
    }
    match key_file {
        Some(key_file) => text.push_str(&format!("{key_file}: its private key\n")),
        None => text.push_str("  its private key stays the same\n"),
    }
    emit(text.as_bytes());
}

fn choice(flags: &Flags) -> Choice {
    let named = |name: &str| Some(flags.text(name)).filter(|path| !path.is_empty());
    Choice { cert_file: named("ca"), key_file: named("ca-key") }
}

fn texts(flags: &Flags) -> Vec<String> {
    flags.args.iter().map(|path| String::from_utf8_lossy(path).into_owned()).collect()
}

fn paths(flags: &Flags) -> Result<Vec<String>, Failure> {
    files::certificates_among(texts(flags)).map_err(failed)
}

fn paths_or_default(flags: &Flags) -> Result<Vec<String>, Failure> {
    match flags.args.is_empty() {
        true => files::certificates_among(vec![DIR.to_owned()]).map_err(failed),
        false => paths(flags),
    }
}
