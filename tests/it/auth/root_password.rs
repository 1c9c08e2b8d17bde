//! `--root-password-file`.

use std::fs;

use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::request::get;
use crate::util::wait::eventually;

fn prepared(members: usize, content: Option<&[u8]>) -> Cluster {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, members, &[]).expect("lockstepd is built");
    let file = cluster.dir().join("password");
    content.into_iter().for_each(|content| fs::write(&file, content).expect("a file"));
    let flag = format!("--root-password-file={}", file.display());
    cluster.members.iter_mut().for_each(|member| member.add_flags(&[&flag]));
    cluster
}

#[test]
fn no_client_is_served_without_a_login_and_a_changed_password_stays() {
    let mut cluster = prepared(3, Some(b"\xef\xbb\xbffirst\r\n\r\n"));
    cluster.members.iter_mut().for_each(|member| member.spawn());
    for i in 0..3 {
        let refused = |error: tonic::Status| error.message() == "etcdserver: user name is empty";
        eventually("a refusal", || refused(cluster.client(i).range(get("key")).expect_err("no user")));
    }
    let ctl = Ctl::of(&cluster);
    let mut change = ctl.command("--user root:first user passwd root --interactive=false");
    fs::write(cluster.dir().join("second"), "second\n").expect("a file");
    assert!(change.stdin(fs::File::open(cluster.dir().join("second")).expect("a file")).status().unwrap().success());
    cluster.members[0].restart();
    eventually("a put", || ctl.attempt("--user root:second put key value"));
}

#[test]
fn a_file_without_a_password_ends_the_start() {
    let cases: [(Option<&[u8]>, &str); 4] = [
        (None, "no such file"),
        (Some(b"\n"), "must have one line"),
        (Some(b"root\nsecret\n"), "must have one line"),
        (Some(&[b'x'; 73]), "72"),
    ];
    for (content, says) in cases {
        let mut cluster = prepared(1, content);
        let member = &mut cluster.members[0];
        member.spawn();
        assert_eq!(member.wait_end().code(), Some(1));
        let log = member.log();
        let error = log.lines().find(|line| line.contains("--root-password-file /")).expect("the error");
        assert!(error.split_once("password: ").is_some_and(|(_, why)| why.contains(says)), "{error}");
    }
}
