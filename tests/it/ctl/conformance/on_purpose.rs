//! Intended differences between `lockstepctl` and etcdctl, each with its reason.
//! `docs/reference/client-differences.md` lists the same differences.

use super::{Pair, Server, our_etcdctl, speak};
use crate::util::oracle::Etcd;

/// Runs `lockstepctl` against a real etcd, and checks each intended difference from etcdctl.
#[test]
fn lockstepctl_differs_on_purpose() {
    let Some(etcd) = Etcd::V37.program("etcd") else { return };
    let links = tempfile::tempdir().unwrap();
    let ours = Pair { client: our_etcdctl(links.path()), server: etcd };
    let server = Server::start(&ours.server, &[]);
    // Each case has a command line, the exit code, the standard output, and a part of the standard error.
    let cases: &[(&str, i32, &str, &str)] = &[
        ("put a 1", 0, "OK\n", ""),
        ("put b 2", 0, "OK\n", ""),
        // etcdctl ignores the timeout of this command and waits forever.
        (r#"--endpoints @X --command-timeout 100ms txn < "\n\n\n""#, 1, "", "Error: context deadline exceeded\n"),
        (r#"txn < "\nget a --help\n\n\n""#, 3, "", "Error: invalid txn request: get a --help\n"),
        // etcdctl panics when it reads an unknown operator.
        (r#"txn < "mod(\"a\") >= \"1\"\n\n\n\n""#, 3, "", "unknown operator >="),
        (r#"txn < "lease(\"a\") = \"0\"\n\nget a\n\n\n""#, 0, "SUCCESS\n\na\n1\n", ""),
        (r#"txn < "lease(\"a\") = \"zz\"\n\n\n\n""#, 3, "", "invalid txn compare request"),
        // A truncated transaction is not executed. A transaction that lacks only the last newline is executed.
        (r#"txn < """#, 3, "", "Error: the transaction is empty: compares, an empty line, the requests if they hold"),
        (
            r#"txn -i < "\n\n""#,
            3,
            "<prompts>",
            "Error: the transaction is empty: there are neither compares nor requests",
        ),
        (
            r#"txn < "\nput a b""#,
            3,
            "",
            "Error: the transaction ends within its success requests: an empty line has to",
        ),
        (r#"txn < "\nget a\n\nget b""#, 0, "SUCCESS\n\na\n1\n", ""),
        (
            r#"watch -i < "no line end""#,
            3,
            "",
            "Invalid command no line end (only support watch)\nError: error reading watch",
        ),
        // Within a transaction, etcdctl waits two seconds before `del x y`, so that the user can cancel it.
        // lockstepctl does not.
        (r#"txn < "\ndel x y\n\n\n""#, 0, "SUCCESS\n\n0\n", ""),
        // etcdctl prints an empty list as `null`.
        ("--endpoints @X --command-timeout 100ms endpoint status -w json", 1, "[]\n", "Failed to get the status"),
        ("--endpoints @X --command-timeout 100ms endpoint hashkv -w json", 1, "[]\n", "Failed to get the hash"),
        // etcdctl's message shows the value of another command's flag instead of `x`.
        ("member list --consistency=x", 4, "", "Error: unknown consistency flag \"x\"\n"),
        ("defrag --data-dir x", 1, "", "Error: Failed to defragment etcd data[x] (x is not a data directory"),
        ("make-mirror --max-txn-ops 0 x", 128, "", "Error: --max-txn-ops has to be at least 1\n"),
        // etcdctl ignores the timeout of these commands and waits forever.
        ("--endpoints @X --command-timeout 100ms lease list", 2, "", "Error: context deadline exceeded\n"),
        ("--endpoints @X --command-timeout 100ms lease timetolive 5", 2, "", "Error: context deadline exceeded\n"),
        (
            "--endpoints @X --command-timeout 100ms lease keep-alive --once 5",
            2,
            "",
            "Error: context deadline exceeded\n",
        ),
        ("--endpoints @X --command-timeout 100ms user list", 1, "", "Error: context deadline exceeded\n"),
        ("--endpoints @X --command-timeout 100ms role add r", 1, "", "Error: context deadline exceeded\n"),
        // lockstepctl refuses this name before it connects to the server. etcdctl also logs a failed request.
        (r#"user add "\xff:pw""#, 1, "", "Error: rpc error: code = Internal desc = grpc: error while"),
        // lockstepctl runs all words after `--` as the command. etcdctl searches for the last word that equals the
        // first one after `--`, here the second `false`. It runs only the words from there on, and takes the first
        // `false` for the end of the watched range.
        ("put k 1", 0, "OK\n", ""),
        ("watch k --rev 2 -- false false", 1, "PUT\nk\n1\n", "command [\"false\" \"false\"] error (exit status 1)\n"),
        // lockstepctl has its own completion scripts.
        ("completion", 1, "", "Error: accepts 1 arg(s), received 0\n"),
        ("completion sh", 1, "", "Error: invalid argument \"sh\" for \"etcdctl completion\"\n"),
        ("!__complete lea", 0, "lease\tLeases\n", ""),
        ("!__complete --endpoints @E lease t", 0, "timetolive\tShows a lease\n", ""),
        (
            "!__complete watch --pre",
            0,
            "--prefix\twatch every key that begins with the given one\n\
          --prev-kv\tshow the previous key-value pair of each event\n",
            "",
        ),
        ("!__complete -w ta", 0, "table\n", ""),
        ("!__complete get --order = D", 0, "DESCEND\n", ""),
        ("!__complete get --order=D", 0, "--order=DESCEND\n", ""),
        ("!__complete completion z", 0, "zsh\n", ""),
        (
            "!__complete help endpoint h",
            0,
            "health\tChecks whether endpoints are healthy\n\
          hashkv\tPrints the hash of each endpoint's history\n",
            "",
        ),
        ("!__complete bogus x", 0, "", ""),
        // lockstepctl does not send a message that is too large. Neither does etcd's Go client.
        ("put big < @BIG", 1, "", "trying to send message larger than max"),
        // etcdctl truncates single-quoted words, because it uses the number of words as the length of each word.
        (r#"txn < "\nput 'single q' 'x \"y\"'\nget 'single q'\n\n\n""#, 0, "SUCCESS\n\nOK\n\nsingle q\nx \"y\"\n", ""),
    ];
    for (line, code, stdout, stderr) in cases {
        let said = speak(&ours.client, &server, line);
        let out = String::from_utf8_lossy(&said.stdout);
        let out = if out.starts_with("compares:") { "<prompts>" } else { &out };
        assert_eq!((said.code, out), (Some(*code), *stdout), "{line}: {}", String::from_utf8_lossy(&said.stderr));
        let err = String::from_utf8_lossy(&said.stderr);
        assert!(err.contains(stderr) && (!stderr.is_empty() || err.is_empty()), "{line}: {err}");
    }
}
