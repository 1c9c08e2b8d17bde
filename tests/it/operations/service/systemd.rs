//! What a member tells systemd, and what its client port answers before there is a quorum. The tests play systemd: they
//! receive the messages on the socket that `NOTIFY_SOCKET` names.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::time::Duration;

use lockstep_server::connection::early::has_request;
use proptest::prelude::*;
use serde_json::Value;

use crate::util::client::Client;
use crate::util::cluster::{Cluster, Kind, initial_member_flags};
use crate::util::http::http_get;
use crate::util::oracle::Etcd;
use crate::util::port::Port;
use crate::util::process::{Process, command, lockstepd, start};
use crate::util::request::put;
use crate::util::soak;
use crate::util::wait::{PATIENCE, eventually};

/// The beginning of every HTTP/2 connection, with the client's settings.
const HTTP2_CLIENT: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const SETTINGS: u8 = 4;

/// The type of the frame that begins a request.
const HEADERS: u8 = 1;

proptest! {
    #![proptest_config(soak::property(500, 1))]

    /// However a client's bytes are divided, its first request is found when the beginning of its frame has arrived.
    #[test]
    fn requests_are_found_in_any_bytes(
        frames in prop::collection::vec((0..10u8, 0..300usize), 0..10),
        end in 0..3_000usize,
    ) {
        let mut bytes = HTTP2_CLIENT.to_vec();
        let mut request = None;
        for (kind, length) in frames {
            if kind == HEADERS {
                request.get_or_insert(bytes.len() + 4);
            }
            bytes.extend([0, (length >> 8) as u8, length as u8, kind, 0, 0, 0, 0, 0]);
            bytes.extend(vec![HEADERS; length]);
        }
        let end = end.min(bytes.len());
        assert_eq!(has_request(&bytes[..end]), request.is_some_and(|request| end >= request));
        if end > 0 {
            bytes[end / 200] ^= 1;
            assert!(end <= end / 200 || has_request(&bytes[..end]), "the beginning is not that of HTTP/2");
        }
    }
}

/// The socket of a service manager.
struct Manager(UnixDatagram);

impl Manager {
    fn at(address: &SocketAddr) -> Manager {
        let socket = UnixDatagram::bind_addr(address).expect("the socket is bound");
        socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        Manager(socket)
    }

    fn next(&self) -> String {
        let mut message = [0; 1024];
        let length = self.0.recv(&mut message).expect("a message");
        String::from_utf8_lossy(&message[..length]).into_owned()
    }

    /// Waits for a message that contains `text`.
    fn wait(&self, text: &str) -> String {
        loop {
            let message = self.next();
            if message.contains(text) {
                return message;
            }
        }
    }
}

/// An initial member of a cluster with these ports. Its service manager listens on `socket`.
fn member(program: &Path, dir: &Path, index: usize, ports: &[(Port, Port)], socket: &str) -> Process {
    let initial = ports.iter().enumerate().map(|(i, (_, peer))| format!("m{i}={}", peer.url()));
    let initial: Vec<String> = initial.collect();
    let (client, peer) = &ports[index];
    let flags = initial_member_flags(&format!("m{index}"), &dir.join(format!("m{index}")), client, peer, &initial);
    let flags: Vec<&str> = flags.iter().map(String::as_str).chain(["--unsafe-no-fsync"]).collect();
    start(command(program, dir, &flags, &[("NOTIFY_SOCKET", socket)]))
}

fn ports(count: usize) -> Vec<(Port, Port)> {
    (0..count).map(|_| (Port::reserve(), Port::reserve())).collect()
}

/// `systemctl enable --now` on the first member of a new cluster must return, although there is no quorum yet.
#[test]
fn the_first_member_is_ready_before_there_is_a_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("notify");
    let manager = Manager::at(&SocketAddr::from_pathname(&socket).unwrap());
    let ports = ports(2);
    let mut first = member(&lockstepd(), dir.path(), 0, &ports, socket.to_str().unwrap());
    assert_eq!(manager.next(), "STATUS=starting");
    assert_eq!(manager.wait("READY=1"), "READY=1\nSTATUS=waiting for quorum");

    // Health checks and metrics are answered.
    let url = ports[0].0.url();
    let no_leader = "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n".to_owned();
    assert_eq!(http_get(&url, "/health"), Some((503, no_leader)));
    for path in ["/livez", "/version", "/metrics"] {
        assert_eq!(http_get(&url, path).map(|(status, _)| status), Some(200), "{path}");
    }
    // A gRPC client waits for the server's settings before it uses a connection, and uses other members meanwhile.
    let mut waiting = TcpStream::connect(ports[0].0.address()).unwrap();
    waiting.write_all(HTTP2_CLIENT).unwrap();
    waiting.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    let mut frame = [0; 9];
    let error = waiting.read(&mut frame).expect_err("no frame before there is a quorum");
    assert_eq!(error.kind(), ErrorKind::WouldBlock);
    // A client that sends its request anyway gets its answer later.
    let eager = std::thread::spawn(move || Client::connect(&url).put(put("a", "")));

    let _second = member(&lockstepd(), dir.path(), 1, &ports, "");
    manager.wait("STATUS=serving clients as ");
    waiting.set_read_timeout(Some(PATIENCE)).unwrap();
    waiting.read_exact(&mut frame).expect("the server's first frame");
    assert_eq!(frame[3], SETTINGS, "{frame:?}");
    eager.join().unwrap().expect("the put succeeds");

    first.stop();
    assert_eq!(manager.wait("STOPPING=1"), "STOPPING=1\nSTATUS=stopping");
}

/// A playbook starts one member after the other, and later moves one to a new disk.
#[test]
fn with_auto_rejoin_initial_members_are_ready_alone_and_a_replaced_one_as_a_voter() {
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 3, &["--auto-rejoin"]).expect("a cluster");
    let start = |cluster: &mut Cluster, i: usize, socket: &str| {
        let socket = cluster.dir().join(socket);
        let manager = Manager::at(&SocketAddr::from_pathname(&socket).unwrap());
        cluster.members[i].set_env("NOTIFY_SOCKET", socket.to_str().unwrap());
        cluster.members[i].spawn();
        manager.wait("READY=1")
    };
    (0..3).for_each(|i| drop(start(&mut cluster, i, &format!("notify{i}"))));
    cluster.members.iter_mut().for_each(|member| member.wait_ready());
    (0..3).for_each(|i| cluster.set(i, "key", ""));
    cluster.members[2].terminate();
    std::fs::remove_dir_all(&cluster.members[2].data_dir).unwrap();

    assert_eq!(start(&mut cluster, 2, "replaced"), "READY=1\nSTATUS=serving clients");
    cluster.members[1].kill();
    eventually("a quorum with the replaced member", || cluster.client(0).put(put("key", "")));
}

/// Without a service manager and without certificates, there is nothing to reload.
#[test]
fn sighup_ends_a_member_that_has_no_files() {
    let flags = [
        "--listen-client-urls=http://127.0.0.1:0",
        "--advertise-client-urls=http://127.0.0.1:1",
        "--listen-peer-urls=http://127.0.0.1:0",
    ];
    for program in [Some(lockstepd()), Etcd::V37.program("etcd")].into_iter().flatten() {
        let dir = tempfile::tempdir().unwrap();
        let mut server = command(&program, dir.path(), &flags, &[]);
        // If the tests run under `nohup`, the server would inherit that the signal is ignored.
        // SAFETY: `signal` may be called between fork and exec.
        unsafe {
            server.pre_exec(|| {
                libc::signal(libc::SIGHUP, libc::SIG_DFL);
                Ok(())
            })
        };
        let mut running = start(server);
        running.client_address();
        running.signal(libc::SIGHUP);
        let status = running.wait_end();
        assert_eq!(status.signal(), Some(libc::SIGHUP), "{}", program.display());
    }
}

/// systemd's own sockets have abstract names in containers. A member that has served clients before reports that it is
/// ready when it serves them again.
#[test]
fn a_unit_is_started_reloaded_and_restarted() {
    let dir = tempfile::tempdir().unwrap();
    let name = format!("lockstep-test-{}", std::process::id());
    let manager = Manager::at(&SocketAddr::from_abstract_name(&name).unwrap());
    let ports = ports(1);
    let mut running = member(&lockstepd(), dir.path(), 0, &ports, &format!("@{name}"));
    manager.wait("READY=1");
    manager.wait("STATUS=serving clients as leader");
    running.signal(libc::SIGHUP);
    let reloading = manager.wait("RELOADING=1");
    let since = reloading.strip_prefix("RELOADING=1\nMONOTONIC_USEC=").expect("the time of the message");
    assert!(since.parse::<u64>().unwrap() > 0);
    assert_eq!(manager.next(), "READY=1");
    running.stop();
    manager.wait("STOPPING=1");

    let mut running = member(&lockstepd(), dir.path(), 0, &ports, &format!("@{name}"));
    assert_eq!(manager.wait("READY=1"), "READY=1\nSTATUS=serving clients");
    running.stop();

    let Some(etcd) = Etcd::V37.program("etcd") else { return };
    let other = tempfile::tempdir().unwrap();
    let mut running = member(&etcd, other.path(), 0, &ports, &format!("@{name}"));
    manager.wait("READY=1");
    running.stop();
}

#[test]
fn a_missing_socket_is_reported_as_by_etcd() {
    let error = |program: &Path| -> Value {
        let dir = tempfile::tempdir().unwrap();
        let mut running = member(program, dir.path(), 0, &ports(1), "/nonexistent/notify");
        let line = running.line("failed to notify systemd for readiness");
        assert!(running.exit_status().is_none(), "the member runs nevertheless");
        line["error"].clone()
    };
    let ours = error(&lockstepd());
    assert_eq!(ours, "dial unixgram /nonexistent/notify: connect: no such file or directory");
    if let Some(etcd) = Etcd::V37.program("etcd") {
        assert_eq!(ours, error(&etcd));
    }
}
