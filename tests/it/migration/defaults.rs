//! The safe defaults of the README's table. Each test does the same to etcd and to Lockstep.

use std::io::{BufReader, Write};

use lockstep::proto::etcdserverpb::WatchCreateRequest;

use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::http::{connect, read_head};
use crate::util::oracle::Etcd;
use crate::util::request::watch_of;

const BOTH: [Kind; 2] = [Kind::Etcd(Etcd::V37), Kind::Lockstepd];

#[test]
fn a_watch_that_resumes_after_a_restore_is_cancelled() {
    for kind in BOTH {
        let Some(mut cluster) = Cluster::start(kind, 1) else { continue };
        let (ctl, restored) = (Ctl::of(&cluster), cluster.dir().join("restored"));
        ctl.ok("snapshot save saved.db");
        (0..2).for_each(|_| cluster.set(0, "key", "lost"));
        let next = ctl.revision() + 1;
        cluster.members[0].kill();
        if kind == Kind::Lockstepd {
            ctl.ok("snapshot restore saved.db --data-dir restored");
        } else {
            let mut etcdutl = std::process::Command::new(Etcd::V37.program("etcdutl").expect("it is beside etcd"));
            etcdutl.args(["snapshot", "restore", "saved.db", "--data-dir", "restored"]).current_dir(cluster.dir());
            assert!(etcdutl.output().expect("it runs").status.success());
        }
        cluster.members[0].switch_to(kind, &restored);
        cluster.members[0].restart();
        ["first", "second", "third"].iter().for_each(|value| cluster.set(0, "key", value));
        let client = cluster.client(0);
        let mut watch = client.watch(WatchCreateRequest { start_revision: next, ..watch_of("key") });
        let told = std::iter::repeat_with(|| watch.next().expect("a response")).find(|it| !it.created).expect("one");
        let values = Vec::from_iter(told.events.iter().filter_map(|event| Some(&event.kv.as_ref()?.value[..])));
        let expected = if kind == Kind::Lockstepd { (true, vec![]) } else { (false, vec![&b"third"[..]]) };
        assert_eq!((told.canceled, values), expected, "{kind:?}");
    }
}

#[test]
fn a_force_beside_a_sound_cluster_is_refused() {
    for kind in BOTH {
        let Some(mut cluster) = Cluster::start(kind, 3) else { continue };
        cluster.set(0, "key", "common");
        cluster.members[0].terminate();
        cluster.set(1, "key", "of the majority");
        let forced = &mut cluster.members[0];
        forced.add_flags(&["--force-new-cluster"]);
        forced.spawn();
        if kind == Kind::Lockstepd {
            assert_eq!(forced.wait_end().code(), Some(1));
            assert!(forced.log().contains("--force-new-cluster"), "{}", forced.log());
            assert_eq!(cluster.value(1, "key").expect("a value"), "of the majority");
        } else {
            forced.wait_ready();
            assert_eq!(cluster.value(0, "key").expect("a value"), "common");
        }
    }
}

#[test]
fn a_web_page_reads_no_keys() {
    for kind in BOTH {
        let Some(cluster) = Cluster::start(kind, 1) else { continue };
        let mut stream = BufReader::new(connect(&cluster.members[0].client_url()));
        let head =
            "POST /v3/kv/range HTTP/1.1\r\nHost: 127.0.0.1\r\nOrigin: https://news.example\r\nContent-Length: 14";
        write!(stream.get_mut(), "{head}\r\n\r\n{{\"key\":\"YQ==\"}}").expect("a request");
        let answer = read_head(&mut stream).expect("an answer");
        let expected = if kind == Kind::Lockstepd { (403, "") } else { (200, "*") };
        assert_eq!((answer.status, answer.header("access-control-allow-origin")), expected, "{kind:?}");
    }
}
