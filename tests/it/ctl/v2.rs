//! The commands that `ETCDCTL_API=2` selects, beside those of a real etcdctl 3.4.23. Each session runs with both
//! clients, each with a new etcd 3.4.23. Both must print the same and exit with the same codes.

mod sessions;

use std::path::Path;

use sessions::{CLUSTER, SESSIONS};

use crate::ctl::conformance::{Said, Server, Talk, client, our_etcdctl, speak};
use crate::util::STEADY_WITHOUT_FSYNC;
use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind};
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::wait::eventually;

/// What every command of a session gets. `@E` is the address of the server.
const PREFIX: &str = "ETCDCTL_API=2 ETCDCTL_ENDPOINTS=http://@E";
/// On a busy machine, a server may take longer than the default limits.
pub const LIMITS: [&str; 2] = ["--timeout=30s", "--total-timeout=60s"];

#[test]
fn lockstepctl_prints_what_etcdctl_prints_for_the_v2_api() {
    let (Some(etcd), Some(etcdctl)) = (Etcd::V34.program("etcd"), Etcd::V34.program("etcdctl")) else { return };
    let links = tempfile::tempdir().unwrap();
    let ours = our_etcdctl(links.path());
    std::thread::scope(|scope| {
        let sessions: Vec<_> = SESSIONS
            .iter()
            .map(|(name, lines)| {
                let run = |program| {
                    let etcd = etcd.as_path();
                    scope.spawn(move || transcript(program, etcd, lines))
                };
                (name, run(etcdctl.as_path()), run(ours.as_path()))
            })
            .collect();
        for (name, theirs, ours) in sessions {
            same(name, &theirs.join().unwrap(), &ours.join().unwrap());
        }
    });
}

/// A cluster of three members, of which one is stopped and removed.
#[test]
fn lockstepctl_manages_a_cluster_with_the_v2_api() {
    let Some(etcdctl) = Etcd::V34.program("etcdctl") else { return };
    let flags = [&STEADY_WITHOUT_FSYNC[..], &["--enable-v2"]].concat();
    let Some(mut cluster) = Cluster::start_with(Kind::Etcd(Etcd::V34), 3, &flags) else { return };
    let links = tempfile::tempdir().unwrap();
    let ours = our_etcdctl(links.path());
    let run = |program: &Path, endpoints: &str, line: &str| {
        let mut command = client(program);
        command.env("ETCDCTL_API", "2").args(["--endpoints", endpoints]).args(LIMITS).args(line.split(' '));
        let output = command.output().unwrap();
        Said { stdout: output.stdout, stderr: output.stderr, code: output.status.code() }
    };
    let endpoints = cluster.endpoints();
    let compare = |line: &str| {
        let [theirs, ours] = [&etcdctl, &ours].map(|program| (line.to_owned(), mask(run(program, &endpoints, line))));
        same("cluster", std::slice::from_ref(&theirs), &[ours]);
        theirs.1
    };
    CLUSTER.iter().for_each(|line| {
        compare(line);
    });
    let members = String::from_utf8(compare("member list").stdout).unwrap();
    let id = members.lines().find_map(|line| line.split_once(": name=m2 ")).expect("m2 is a member").0.to_owned();
    cluster.members[2].kill();
    // The others may have to elect a leader, and refuse changes until they have been connected for a while.
    let finally = |line: &str| {
        eventually(line, || {
            let said = run(&ours, &endpoints, line);
            if said.code == Some(0) { Ok(String::from_utf8(said.stdout).unwrap()) } else { Err(said.to_string()) }
        })
    };
    assert_eq!(finally("set k v"), "v\n");
    assert_eq!(compare("cluster-health").code, Some(5));
    assert_eq!(finally(&format!("member remove {id}")), format!("Removed member {id} from cluster\n"));
    assert_eq!(compare("cluster-health").code, Some(0));
    let text = finally("member add m2 http://127.0.0.1:1");
    assert!(text.starts_with("Added member named m2 with ID ") && text.contains("m2=http://127.0.0.1:1"), "{text}");
    assert!(text.ends_with("\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"), "{text}");
    assert_eq!(compare("member list").code, Some(0));
}

/// The intended differences from etcdctl, which `docs/reference/client-differences.md` lists.
#[test]
fn lockstepctl_differs_from_etcdctl_for_the_v2_api() {
    let Some(etcd) = Etcd::V34.program("etcd") else { return };
    let links = tempfile::tempdir().unwrap();
    let program = our_etcdctl(links.path());
    let server = Server::start(&etcd, &["--enable-v2"]);
    // Each case has a command line, the exit code, the standard output, and a part of the standard error.
    let cases: &[(&str, i32, &str, &str)] = &[
        ("put a 1", 3, "", "'put' is not a command of the v2 API, which ETCDCTL_API=2 selects"),
        ("backup --data-dir x", 1, "", "Error:  backup requires --data-dir and --backup-dir"),
        // etcdctl grants one role with the name `r,s`.
        ("role add r", 0, "Role r created\n", ""),
        ("role add s", 0, "Role s created\n", ""),
        ("user add u:p", 0, "User u created\n", ""),
        ("user grant u --roles r,s", 0, "User u updated\n", ""),
        ("user get u", 0, "User: u\nRoles:   r s\n", ""),
        // etcdctl of Debian watches the last word, and runs the key as the command.
        ("set w 1", 0, "1\n", ""),
        ("exec-watch --after-index 1 w no-such-program -- x", 1, "", "\"no-such-program\": executable file not found"),
        ("exec-watch w --after-index 1 -- no-such-program", 1, "", "\"no-such-program\": executable file not found"),
        ("exec-watch --after-index 1 w --no-such-program", 1, "", "\"no-such-program\": executable file not found"),
    ];
    for (line, code, stdout, stderr) in cases {
        let said = speak(&program, &server, &complete(line));
        let [out, err] = [&said.stdout, &said.stderr].map(|text| String::from_utf8_lossy(text));
        assert_eq!((said.code, out.as_ref()), (Some(*code), *stdout), "{line}: {err}");
        assert!(err.contains(stderr) && (!stderr.is_empty() || err.is_empty()), "{line}: {err}");
    }
    // Only the value 2 selects the v2 API, and etcdutl has none.
    for (api, program, output) in [("4", "etcdctl", "etcdctl version: "), ("2", "etcdutl", "etcdutl version: ")] {
        let link = links.path().join(program);
        if !link.exists() {
            std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_lockstepctl"), &link).unwrap();
        }
        let said = client(&link).env("ETCDCTL_API", api).arg("version").output().unwrap();
        assert!(String::from_utf8_lossy(&said.stdout).starts_with(output), "{said:?}");
    }
}

/// Certificates come from flags or variables. An error names the reason, although not in the same words: both clients
/// end with the same code.
#[test]
fn the_v2_commands_use_certificates() {
    let Some(etcdctl) = Etcd::V34.program("etcdctl") else { return };
    let links = tempfile::tempdir().unwrap();
    let ours = our_etcdctl(links.path());
    let authority = Authority::new();
    authority.issue("server", &["localhost", "127.0.0.1"]);
    authority.issue("client", &["localhost"]);
    authority.write("other.pem", Authority::new().ca.pem());
    let dir = authority.dir.path().display().to_string();
    let Some(mut cluster) = Cluster::prepare(Kind::Etcd(Etcd::V34), 1, &["--enable-v2", "--client-cert-auth"]) else {
        return;
    };
    let (member, secure) = (&mut cluster.members[0], Port::reserve());
    let url = format!("https://{}", secure.address());
    let flags = [
        format!("--listen-client-urls={},{url}", member.client_url()),
        format!("--advertise-client-urls={url}"),
        format!("--cert-file={dir}/server.pem"),
        format!("--key-file={dir}/server-key.pem"),
        format!("--trusted-ca-file={dir}/ca.pem"),
    ];
    member.args_mut().extend(flags);
    member.spawn();
    member.wait_ready();
    // Each case has the words of a command line, and a part of our error.
    let identity = "--cert-file=@/client.pem --key-file=@/client-key.pem";
    let cases = [
        (format!("--ca-file=@/ca.pem {identity} set a 1"), ""),
        (format!("--ca-file=@/ca.pem {identity} --no-sync get a"), ""),
        (format!("--ca-file=@/ca.pem {identity} cluster-health"), ""),
        ("ETCDCTL_CA_FILE=@/ca.pem ETCDCTL_CERT_FILE=@/client.pem ETCDCTL_KEY_FILE=@/client-key.pem get a".into(), ""),
        ("--ca-file=@/ca.pem get a".into(), "error #0: remote error: tls: "),
        (format!("--ca-file=@/other.pem {identity} get a"), "x509: certificate signed by unknown authority"),
        (format!("--ca-file=@/none {identity} get a"), "open @/none: no such file or directory"),
        ("--ca-file=@/ca.pem --cert-file=@/client.pem get a".into(), "KeyFile and CertFile must both be present"),
    ];
    for (line, error) in cases {
        let [theirs, ours] = [&etcdctl, &ours].map(|program| {
            let mut command = client(program);
            command.env("ETCDCTL_API", "2").env("ETCDCTL_ENDPOINTS", &url).args(LIMITS);
            for word in line.replace("@/", &format!("{dir}/")).split(' ') {
                match word.split_once('=').filter(|(name, _)| name.starts_with("ETCDCTL_")) {
                    Some((name, value)) => command.env(name, value),
                    None => command.arg(word),
                };
            }
            let output = command.output().unwrap();
            Said { stdout: output.stdout, stderr: output.stderr, code: output.status.code() }
        });
        if error.is_empty() {
            assert_eq!(theirs.to_string(), ours.to_string(), "{line}");
            continue;
        }
        assert_eq!((theirs.code, &theirs.stdout), (ours.code, &ours.stdout), "{line}: {theirs}, {ours}");
        let text = String::from_utf8_lossy(&ours.stderr);
        assert!(text.contains(&error.replace("@/", &format!("{dir}/"))), "{line}: {text}");
    }
}

/// Runs a session with a new server.
fn transcript(program: &Path, etcd: &Path, lines: &str) -> Vec<(String, Said)> {
    let server = Server::start(etcd, &["--enable-v2"]);
    let mut talk = Talk::new(program, &server);
    let lines = lines.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let said = lines.filter_map(|line| {
        let line = match line.split_once("> ") {
            Some((name, line)) if name.len() == 1 => format!("{name}> {}", complete(line)),
            _ if line == "settle" || line.starts_with("pause ") || line[1..].starts_with(['?', '!', '.']) => {
                line.to_owned()
            }
            _ => complete(line),
        };
        let (line, said) = talk.step(&line)?;
        Some((line, mask(said.replace(&server.address, "@E").replace(&server.nobody, "@X"))))
    });
    said.collect()
}

/// Adds what every command gets: variables before those of the line, and flags after them.
fn complete(line: &str) -> String {
    let variables = line.split_inclusive(' ').take_while(|word| word.starts_with("ETCDCTL_"));
    let (variables, words) = line.split_at(variables.map(str::len).sum());
    format!("{PREFIX} {variables}{} {words}", LIMITS.join(" "))
}

/// Removes help texts, which are our own, the errors of `stty`, which etcdctl runs, and times.
fn mask(said: Said) -> Said {
    let [stdout, stderr] = [said.stdout, said.stderr].map(|bytes| {
        let text = String::from_utf8(bytes).unwrap();
        let text = text.split_once("NAME:\n").map_or(text.clone(), |(before, _)| format!("{before}<help>"));
        let text: String = text.split_inclusive('\n').filter(|line| !line.starts_with("stty: ")).collect();
        let text = ["\"expiration\":\"", "\"ttl\":", "TTL: "].iter().fold(text, |text, name| hide(&text, name));
        text.into_bytes()
    });
    Said { stdout, stderr, code: said.code }
}

/// Replaces the times after this name by `*`, but not a zero.
fn hide(text: &str, name: &str) -> String {
    let mut parts = text.split(name);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_digit() || "-:.TZ".contains(c));
        let time = &part[..part.len() - rest.len()];
        format!("{text}{name}{}{rest}", if time == "0" { "0" } else { "*" })
    })
}

fn same(name: &str, theirs: &[(String, Said)], ours: &[(String, Said)]) {
    let different = theirs.iter().zip(ours).filter(|(theirs, ours)| theirs != ours);
    let different: Vec<String> = different
        .map(|((line, theirs), (_, ours))| format!("{line}\n  etcdctl:     {theirs}\n  lockstepctl: {ours}\n"))
        .collect();
    assert!(different.is_empty(), "{name}: {} differences\n{}", different.len(), different.concat());
    assert_eq!(theirs.len(), ours.len(), "{name}");
}
