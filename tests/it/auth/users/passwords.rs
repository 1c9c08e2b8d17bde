//! Passwords that `lockstepctl` reads from standard input.

use std::io::Write;
use std::process::{Output, Stdio};

use super::*;
use crate::api::gateway::ask;
use crate::util::ctl::Ctl;

/// The bytes of a line, and the password in it. `None`: it is blank.
const LINES: &[(&[u8], Option<&str>)] = &[
    (b"red green blue\n", Some("red green blue")),
    (b"red\tgreen\r\n", Some("red\tgreen")),
    (b" red \n", Some(" red ")),
    (b"\xef\xbb\xbfgr\xc3\xbcn blau\r\n", Some("grün blau")),
    (b"\xff\xfea\0 \0b\0\r\0\n\0", Some("a b")),
    (b"no end", Some("no end")),
    (b"", None),
    (b"\n", None),
    (b"\r\n", None),
    (b" \t\n", None),
    (b"\xef\xbb\xbf\n", None),
    (b"\nsecond\n", None),
];

fn ctl(url: &str, api: &str, line: &str, input: &[u8]) -> Output {
    let timeouts = if api == "2" { "--timeout=30s --total-timeout=60s" } else { "" };
    let ctl = Ctl::within(&std::env::temp_dir()).with("ETCDCTL_API", api);
    let mut command = ctl.command(&format!("--endpoints={url} {timeouts} {line}"));
    let mut child = command.stdin(Stdio::piped()).spawn().expect("the program starts");
    // A command that has refused the first line does not read the second one.
    let _ = child.stdin.take().expect("a pipe").write_all(input);
    child.wait_with_output().expect("the program ends")
}

#[test]
fn a_password_is_the_whole_line_and_a_prompt_refuses_an_empty_one() {
    let cluster = Cluster::lockstep(1, &[&FLAGS[..], &["--enable-v2"]].concat());
    let (url, (root, _)) = (cluster.members[0].client_url(), with_alice(&cluster));
    for line in ["user add root:root", "auth enable"] {
        assert!(ctl(&url, "2", line, b"").status.success(), "{line}");
    }
    let logs_in = |api: &str, name: &str, password: &str| match api {
        "3" => root.authenticate(AuthenticateRequest { name: name.into(), password: password.into() }).is_ok(),
        _ => {
            let basic = format!("Authorization: Basic {}\r\n", base64::encode(format!("{name}:{password}").as_bytes()));
            ask(&url, "GET", "/v2/auth/users", &basic, b"").status == 200
        }
    };
    // The API, the command, and how often it reads the password.
    let commands = [
        ("3", "--user=root:root user add --interactive=false", 1),
        ("3", "--user=root:root user passwd --interactive=false", 1),
        ("3", "--user=root:root user add", 2),
        ("3", "--user=root:root user passwd", 2),
        ("2", "--username=root:root user add", 1),
        ("2", "--username=root:root user passwd", 1),
    ];
    for (at, (input, password)) in LINES.iter().enumerate() {
        for (number, (api, line, reads)) in commands.into_iter().enumerate() {
            let (name, case) = (format!("u{at}-{number}"), format!("{line} < {}", input.escape_ascii()));
            let as_root = line.split(' ').next().expect("a flag");
            if line.contains("passwd") {
                assert!(ctl(&url, api, &format!("{as_root} user add {name}:old"), b"").status.success(), "{case}");
            }
            let first: &[u8] = if input.ends_with(b"end") { b"no end\n" } else { input };
            let ended = ctl(&url, api, &format!("{line} {name}"), &[&first.repeat(reads - 1), *input].concat());
            let stderr = String::from_utf8_lossy(&ended.stderr);
            if password.is_none() && line.contains("--interactive=false") {
                assert!(ended.status.success() && stderr.is_empty(), "{case}: {stderr}");
                assert!(root.user_get(AuthUserGetRequest { name: name.clone() }).is_ok(), "{case}");
                assert!(!logs_in(api, &name, "old") && !logs_in(api, &name, "second"), "{case}");
                continue;
            }
            let Some(password) = password else {
                assert!(!ended.status.success() && stderr.contains("empty password"), "{case}: {stderr}");
                continue;
            };
            assert!(ended.status.success(), "{case}: {stderr}");
            let (grant, flag) = match api {
                "3" => (format!("{as_root} user grant-role {name} root"), "--user"),
                _ => (format!("{as_root} user grant {name} --roles=root"), "--username"),
            };
            assert!(ctl(&url, api, &grant, b"").status.success(), "{case}");
            assert!(logs_in(api, &name, password), "{case}");
            assert!(ctl(&url, api, &format!("{flag}={name} user list"), input).status.success(), "{case}");
        }
    }
    for (api, line) in [("3", "--user=root user list"), ("2", "--username=root user list")] {
        let stderr = ctl(&url, api, line, b"\r\n").stderr;
        assert!(String::from_utf8_lossy(&stderr).contains("empty password"), "{}", stderr.escape_ascii());
    }
}
