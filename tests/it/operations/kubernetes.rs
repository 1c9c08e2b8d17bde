//! `lockstepd` in place of the etcd that kubeadm starts on the machines of a control plane: the same command lines,
//! certificates and probes. `make conformance-kubernetes` runs a real control plane, and needs the programs of
//! Kubernetes; this test does not.

use std::os::unix::process::CommandExt;

use tempfile::TempDir;

use crate::util::certificates::Authority;
use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::port::Port;
use crate::util::process::{self, Process, lockstepd};
use crate::util::wait::eventually;

/// The command in the manifest of etcd's pod, as `kubeadm init` of 1.36.4 and 1.37.3 writes it on a machine with the
/// name `one` and the address 192.0.2.1.
const INIT: &str = "\
etcd
--advertise-client-urls=https://192.0.2.1:2379
--cert-file=/etc/kubernetes/pki/etcd/server.crt
--client-cert-auth=true
--data-dir=/var/lib/etcd
--feature-gates=InitialCorruptCheck=true
--initial-advertise-peer-urls=https://192.0.2.1:2380
--initial-cluster=one=https://192.0.2.1:2380
--key-file=/etc/kubernetes/pki/etcd/server.key
--listen-client-urls=https://127.0.0.1:2379,https://192.0.2.1:2379
--listen-metrics-urls=http://127.0.0.1:2381
--listen-peer-urls=https://192.0.2.1:2380
--name=one
--peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
--peer-client-cert-auth=true
--peer-key-file=/etc/kubernetes/pki/etcd/peer.key
--peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
--snapshot-count=10000
--trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
--watch-progress-notify-interval=5s";

/// The same for `kubeadm join --control-plane` on a second machine.
const JOIN: &str = "\
etcd
--advertise-client-urls=https://192.0.2.2:2379
--cert-file=/etc/kubernetes/pki/etcd/server.crt
--client-cert-auth=true
--data-dir=/var/lib/etcd
--feature-gates=InitialCorruptCheck=true
--initial-advertise-peer-urls=https://192.0.2.2:2380
--initial-cluster=one=https://192.0.2.1:2380,two=https://192.0.2.2:2380
--initial-cluster-state=existing
--key-file=/etc/kubernetes/pki/etcd/server.key
--listen-client-urls=https://127.0.0.1:2379,https://192.0.2.2:2379
--listen-metrics-urls=http://127.0.0.1:2381
--listen-peer-urls=https://192.0.2.2:2380
--name=two
--peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
--peer-client-cert-auth=true
--peer-key-file=/etc/kubernetes/pki/etcd/peer.key
--peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
--snapshot-count=10000
--trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
--watch-progress-notify-interval=5s";

/// Certificates, and a free port for each address of the two machines.
struct Place {
    authority: Authority,
    /// The ports of 192.0.2.1:2379, 192.0.2.1:2380, 192.0.2.2:2379 and 192.0.2.2:2380.
    public: [Port; 4],
}

impl Place {
    fn new() -> Place {
        let authority = Authority::new();
        for name in ["server", "peer", "healthcheck-client"] {
            authority.issue(name, &["localhost", "127.0.0.1"]);
        }
        Place { authority, public: std::array::from_fn(|_| Port::reserve()) }
    }

    /// Replaces paths, and the addresses that other machines use.
    fn adapt(&self, text: &str) -> String {
        let folder = self.authority.dir.path().to_str().expect("temporary folders have plain names");
        let text = text.replace("/etc/kubernetes/pki/etcd", folder).replace(".crt", ".pem").replace(".key", "-key.pem");
        let addresses = ["192.0.2.1:2379", "192.0.2.1:2380", "192.0.2.2:2379", "192.0.2.2:2380"];
        addresses.iter().zip(&self.public).fold(text, |text, (address, port)| text.replace(address, &port.address()))
    }

    /// Runs `lockstepctl` as kubeadm uses etcd: at the first machine, with the certificate for health checks.
    fn ctl(&self, command: &str) -> Result<String, String> {
        let flags = "--endpoints=https://192.0.2.1:2379 --cacert=/etc/kubernetes/pki/etcd/ca.crt \
                     --cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt \
                     --key=/etc/kubernetes/pki/etcd/healthcheck-client.key";
        let words = self.adapt(&format!("{flags} {command}"));
        Ctl::within(self.authority.dir.path()).attempt(&words)
    }
}

/// The server of one machine.
struct Machine {
    _server: Process,
    _data_dir: TempDir,
    /// The ports of 127.0.0.1:2379 and 127.0.0.1:2381.
    local: [Port; 2],
}

impl Machine {
    fn start(place: &Place, command: &str) -> Machine {
        let data_dir = tempfile::tempdir().expect("a temporary folder");
        let local = [Port::reserve(), Port::reserve()];
        // Because of the schemes, the second replacement does not find the port that the first one has inserted.
        let command = command
            .replace("https://127.0.0.1:2379", &format!("https://{}", local[0].address()))
            .replace("http://127.0.0.1:2381", &local[1].url())
            .replace("/var/lib/etcd", data_dir.path().to_str().expect("temporary folders have plain names"));
        let command = place.adapt(&command);
        let (name, flags) = command.split_once('\n').expect("a name and flags");
        let mut process = process::command(&lockstepd(), data_dir.path(), &flags.lines().collect::<Vec<_>>(), &[]);
        // A slow disk must not cause an election.
        process.arg0(name).env("ETCD_UNSAFE_NO_FSYNC", "true");
        let mut server = process::start(process);
        server.line("ready to serve client requests");
        Machine { _server: server, _data_dir: data_dir, local }
    }

    /// Sends the probe of the pod's manifest. Returns the status and the body of the response.
    fn probe(&self, path: &str) -> (u16, String) {
        http_get(&self.local[1].url(), path).expect("a response")
    }
}

#[test]
fn the_command_lines_of_kubeadm_work() {
    let place = Place::new();
    let is_ready = |machine: &Machine| match machine.probe("/readyz") {
        (200, _) => Ok(()),
        (status, body) => Err(format!("{status}: {body}")),
    };
    let one = Machine::start(&place, INIT);
    eventually("the first member is ready", || is_ready(&one));
    assert_eq!(one.probe("/livez").0, 200);

    // kubeadm adds a learner, starts its server, and promotes it as soon as that is possible.
    let added = place.ctl("member add two --learner --peer-urls=https://192.0.2.2:2380").expect("a learner is added");
    let id = added.split_whitespace().nth(1).expect("an id");
    let two = Machine::start(&place, JOIN);
    assert_eq!(two.probe("/livez").0, 200);
    let (status, body) = two.probe("/readyz");
    assert!(status == 503 && body.contains("[-]non_learner failed"), "a learner is not ready: {status} {body}");
    eventually("the promotion", || place.ctl(&format!("member promote {id}")));
    eventually("the second member is ready", || is_ready(&two));
    assert_eq!(one.probe("/readyz").0, 200);
}
