//! How a command reaches an endpoint: directly or through `HTTPS_PROXY`, and with unusual forms of its URL.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use crate::cluster::discovery::network::in_private_network;
use crate::util::cluster::Cluster;
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::process::{Process, command, lockstepctl};
use crate::util::wait::eventually;

/// The private network has this address besides those of the loopback interface.
const ADDRESS: &str = "10.0.0.7";
const NAME: &str = "m0.corp.test";
const PROXY: &str = "127.0.0.1:3128";

/// The host of the endpoint, `NO_PROXY`, and whether the connection is direct. The port is 2379.
const ROUTES: &[(&str, &str, bool)] = &[
    ("localhost", "", true),
    ("127.0.0.2", "", true),
    (NAME, "", false),
    (NAME, "*", true),
    (NAME, "a, M0.Corp.Test ,b", true),
    (NAME, "corp.test", true),
    (NAME, ".corp.test", true),
    (NAME, "*.corp.test", true),
    (NAME, ".m0.corp.test", false),
    (NAME, "*.m0.corp.test", false),
    (NAME, "orp.test,*corp.test,m0.*,m0", false),
    (NAME, "corp.test:2379", true),
    (NAME, "corp.test:2380,:2379", false),
    (NAME, "10.0.0.7,10.0.0.0/8", false),
    (ADDRESS, "", false),
    (ADDRESS, "a,*", true),
    (ADDRESS, "10.0.0.7", true),
    (ADDRESS, "10.0.0.7:2379", true),
    (ADDRESS, "[::ffff:10.0.0.7]:2379", true),
    (ADDRESS, "10.0.0.1/24", true),
    (ADDRESS, "10.0.0.7:2380,10.0.1.0/24,10.0.0.*,.0.0.7,::/0", false),
];

#[test]
fn no_proxy_exempts_the_same_hosts_as_for_etcdctl() {
    in_private_network(|dns| {
        dns.set_zone(&format!("{NAME} A {ADDRESS}"));
        let dir = tempfile::tempdir().expect("a folder");
        for program in [Some(lockstepctl()), Etcd::V37.program("etcdctl")].into_iter().flatten() {
            for (host, no_proxy, is_direct) in ROUTES {
                let listeners = [PROXY, "0.0.0.0:2379"].map(|address| TcpListener::bind(address).expect("a port"));
                listeners.iter().for_each(|listener| listener.set_nonblocking(true).expect("a socket"));
                let args = [&format!("--endpoints=http://{host}:2379"), "watch", "a"];
                let variables = [("https_proxy", PROXY), ("NO_PROXY", *no_proxy)];
                let _client = Process::without_log(command(&program, dir.path(), &args, &variables));
                let dialed = eventually("a dial", || listeners.iter().position(|listener| listener.accept().is_ok()));
                assert_eq!(dialed == 1, *is_direct, "{program:?} at {host} with NO_PROXY={no_proxy}");
            }
        }
    });
}

#[test]
fn a_proxy_that_refuses_is_named_and_no_member_passes_for_dead() {
    in_private_network(|_| {
        let proxy = TcpListener::bind(PROXY).expect("a port");
        std::thread::spawn(move || {
            for mut client in proxy.incoming().flatten() {
                BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
                let _ = client.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n");
            }
        });
        let dir = tempfile::tempdir().expect("a folder");
        let ctl = Ctl::within(dir.path()).with("HTTPS_PROXY", PROXY);
        let endpoints = format!("--endpoints=http://{ADDRESS}:2379");
        let refusal = format!("tcp {ADDRESS}:2379 through the proxy {PROXY}: HTTP/1.1 403 Forbidden");
        ctl.fails(&format!("{endpoints} doctor"), &refusal);
        let restore = format!("{endpoints} archive restore {} --if-needed --wait=0 --data-dir=d", dir.path().display());
        ctl.fails(&restore, &format!("cannot tell whether a member runs at http://{ADDRESS}:2379: {refusal}"));
    });
}

#[test]
fn a_final_dot_and_a_user_lead_to_the_same_host() {
    in_private_network(|_| {
        let cluster = Cluster::lockstep(1, &[]);
        let (ctl, url) = (Ctl::within(cluster.dir()), cluster.members[0].client_url());
        // `/etc/hosts` has this name, and the name server has not.
        ctl.ok(&format!("--endpoints={} put a b", url.replace("127.0.0.1", "localhost.")));
        for user in ["backup@", "backup:hunter2@", "backup:a@b/hunter2@"] {
            let endpoint = url.replace("://", &format!("://{user}"));
            for words in ["--debug get a", "endpoint status", "doctor"] {
                let ended = ctl.run(&format!("--endpoints={endpoint},{endpoint} {words}"));
                let output = ended.stdout + &ended.stderr;
                assert!(ended.code == Some(0) && !output.contains("hunter2"), "{user} {words}: {output}");
            }
        }
    });
}
