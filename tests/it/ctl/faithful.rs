//! A command drops neither input nor its lock in silence, and shows no secret.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::Stdio;

use crate::util::cluster::Cluster;
use crate::util::ctl::Ctl;
use crate::util::process;
use crate::util::wait::eventually;

#[test]
fn input_that_would_be_dropped_is_refused() {
    let cluster = Cluster::lockstep(1, &["--enable-v2"]);
    let ctl = Ctl::of(&cluster);
    for (text, says) in [
        ("value(\"a\") = \"free\"\n\n\nput a mine\n\nget a\n\n", "line 6: the transaction has ended"),
        ("mod(\"a\") = \"0\" && mod(\"b\") = \"1\"\n\nput a 1\n\n\n", "line 1: \"&& mod"),
        ("\nput a \"{\"on\":true}\"\n\n\n", "line 2: the quotes"),
        ("\nput b 1\nput a 'open\n\n\n", "line 3: the quotes"),
        ("\nput a two words\n\n\n", "line 2: the argument \"words\""),
    ] {
        fs::write(cluster.dir().join("input"), text).expect("a file");
        let input = fs::File::open(cluster.dir().join("input")).expect("the file");
        let ended = ctl.command("txn").stdin(input).output().expect("lockstepctl runs");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(!ended.status.success() && said.contains(says), "{text:?}: {said}");
    }
    for line in [
        "put a two words",
        "put a --lease 0 is true",
        "put a --prev-kv true b",
        "get a b c",
        "role grant-permission r read a b c",
        "defrag http://other:2379",
        "defrag --data-dir one /two",
        "defrag --cluster false",
        "endpoint health 127.0.0.2",
    ] {
        ctl.fails(line, "would be ignored");
    }
    ctl.fails("watch a b c", "bad number of arguments");
    Ctl::of(&cluster).with("ETCDCTL_API", "2").fails("set /a two words", "would be ignored");
    assert_eq!(ctl.revision(), 1);

    // A program keeps its pipe open while it waits for the result.
    let mut txn = ctl.command("txn").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("lockstepctl runs");
    let (mut input, mut said) = (txn.stdin.take().expect("a pipe"), String::new());
    input.write_all(b"\nput a 1\n\n\n\n").expect("the input");
    txn.stdout.take().expect("a pipe").read_to_string(&mut said).expect("the output");
    assert!(txn.wait().expect("its end").success() && said.starts_with("SUCCESS"), "{said}");
}

#[test]
fn words_that_cannot_change_the_result_pass() {
    let cluster = Cluster::lockstep(1, &["--enable-v2"]);
    // Each row has the API, a command line and its last word, and whether it gets a warning.
    for (api, line, word, warns) in [
        ("3", "defrag", "42", true),
        ("3", "lease list", "all", true),
        ("3", "endpoint health", "", false),
        ("3", "member list", " ", false),
        ("3", "endpoint status --cluster", "true", false),
        ("3", "put a b --prev-kv", "true", false),
        ("3", "put a b", "", false),
        ("2", "set /a b", "", false),
    ] {
        let mut command = Ctl::of(&cluster).with("ETCDCTL_API", api).command(line);
        let ended = command.arg(word).output().expect("lockstepctl runs");
        let said = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success() && said.contains("is ignored") == warns, "{line} {word:?}: {said}");
    }
    let watch = Ctl::of(&cluster).command("watch a b --rev=1 --prev-kv true");
    let watch = process::Process::with_log(watch, &cluster.dir().join("watch.log"));
    eventually("an event", || watch.log().contains("PUT"));
}

#[test]
fn a_command_ends_with_its_lock() {
    let cluster = Cluster::lockstep(1, &[]);
    let (ctl, pid_file) = (Ctl::of(&cluster), cluster.dir().join("pid"));
    let start = |script: &str| {
        let _ = fs::remove_file(&pid_file);
        fs::write(cluster.dir().join("job"), script).expect("a script");
        let holder = process::start(ctl.command("lock --ttl=8 job -- sh job"));
        let pid: u32 = eventually("the command", || fs::read_to_string(&pid_file).ok()?.trim().parse().ok());
        (holder, move || fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| !line.is_empty()))
    };
    // The worker's parent has ended before the test learns its ID.
    let with_orphan = "echo $(sleep 600 > /dev/null & echo $!) > pid; exec sleep 600";
    let (holder, runs) = start(with_orphan);
    holder.signal(libc::SIGKILL);
    eventually("the end of the orphan", || !runs());
    ctl.ok("del job/ --prefix");

    let (mut holder, runs) = start(with_orphan);
    ctl.ok("del job/ --prefix");
    assert_eq!(holder.wait_end().code(), Some(1));
    assert!(holder.log().contains("key was deleted") && !runs());

    // The cleanup takes longer than a deleted key would allow, and less than a fifth of the TTL.
    let (mut holder, runs) =
        start("trap '' TERM; sleep 600 & trap 'sleep 0.6; : > cleaned' TERM; echo $! > pid; wait; wait");
    cluster.members[0].signal(libc::SIGSTOP);
    assert_eq!(holder.wait_end().code(), Some(1));
    assert!(holder.log().contains("session expired") && cluster.dir().join("cleaned").exists());
    eventually("the end of the command's child", || !runs());
    cluster.members[0].signal(libc::SIGCONT);
}

#[test]
fn a_proxy_without_a_certificate_refuses_flags_of_tls() {
    for flag in ["--client-crl-file=crl", "--tls-min-version=TLS1.3"] {
        let mut proxy = std::process::Command::new(env!("CARGO_BIN_EXE_lockstepd"));
        proxy.args(["grpc-proxy", "start", "--listen-addr=127.0.0.1:0", "--endpoints=127.0.0.1:1", flag]);
        let mut proxy = process::start(proxy);
        assert!(!proxy.wait_end().success() && proxy.log().contains("would have no effect"), "{}", proxy.log());
    }
}

#[test]
fn secrets_are_in_neither_the_process_list_nor_the_debug_output() {
    let cluster = Cluster::lockstep(1, &[]);
    let ctl = Ctl::of(&cluster);
    ["user add root:hunter2", "auth enable"].iter().for_each(|line| drop(ctl.ok(line)));
    for login in ["--user root:hunter2", "--user=root:hunter2", "--user root --password hunter2"] {
        let holder = process::start(ctl.command(&format!("--debug {login} lock name")));
        eventually("the lock", || !ctl.ok("--user root:hunter2 get name/ --prefix").is_empty());
        let line = fs::read_to_string(format!("/proc/{}/cmdline", holder.pid())).expect("the command line");
        assert!(line.contains("root") && holder.log().contains("ETCDCTL_USER=root"), "{line}");
        assert!(!line.contains("hunter2") && !holder.log().contains("hunter2"), "{line}");
        holder.signal(libc::SIGTERM);
        eventually("the release", || ctl.ok("--user root:hunter2 get name/ --prefix").is_empty());
    }
    // The command's parent has the command's arguments. Some callers ignore SIGCHLD, and children inherit that.
    let mut lock = ctl.command("--user root:hunter2 lock name -- sh -c");
    lock.args(["cat /proc/$PPID/cmdline >&2", "--user", "root:hunter2"]);
    // SAFETY: `signal` may be called between fork and exec.
    unsafe {
        lock.pre_exec(|| {
            libc::signal(libc::SIGCHLD, libc::SIG_IGN);
            Ok(())
        })
    };
    let mut holder = process::start(lock);
    assert!(holder.wait_end().success());
    let line = holder.log();
    assert!(line.contains("root:x") && !line.contains("hunter2"), "{line}");
}
