//! What the chart and the manifest need from their members. `tests/helm` has the same in a control plane.

use super::{Deployment, pod_variables};
use crate::util::http::http_get;
use crate::util::process::Process;
use crate::util::wait::eventually;
use crate::util::yaml::read;

impl Deployment {
    fn of_pods() -> Deployment {
        Deployment::new((0..3).map(|i| format!("lockstep-{i}.lockstep-members")))
    }

    /// Starts pod `i` of the manifest. `more` replaces its variables.
    fn start_pod(&mut self, i: usize, more: &[(&str, &str)]) {
        let set = read("dist/kubernetes/lockstep.yaml").pop().expect("the StatefulSet");
        let mut variables = pod_variables(&set["spec"]["template"]["spec"]["containers"][0], &format!("lockstep-{i}"));
        // That check would delay each change of the members by 5 s.
        let more = [("ETCD_STRICT_RECONFIG_CHECK", "false")].iter().chain(more);
        variables.extend(more.map(|(name, value)| (name.to_string(), value.to_string())));
        self.start(i, &variables);
    }

    fn process(&mut self, i: usize) -> &mut Process {
        self.members[i].server.as_mut().expect("a started member")
    }

    fn expect_readiness(&self, i: usize, text: &str) {
        eventually(text, || match http_get(&self.members[i].ports[2].url(), "/readyz?include=direct_links") {
            Some((status, page)) if format!("{status} {page}").contains(text) => Ok(()),
            answer => Err(format!("pod {i}: {answer:?}")),
        });
    }

    fn expect_all_ready(&self) {
        (0..3).for_each(|i| self.expect_readiness(i, "200 ok"));
        (0..3).for_each(|i| drop(self.ok(i, "get greeting")));
    }

    fn lose_volume(&mut self, i: usize) {
        self.process(i).signal(libc::SIGKILL);
        self.process(i).wait_end();
        std::fs::remove_dir_all(self.dir.path().join(i.to_string())).expect("a volume");
    }

    /// The init container of `startFromSnapshot`.
    fn restore(&self, i: usize, wait: &str) -> Result<String, String> {
        let url = |i: usize, port: usize| self.members[i].ports[port].url();
        let initial = [0, 1, 2].map(|i| format!("lockstep-{i}={}", url(i, 1))).join(",");
        self.ctl(i).with("ETCDCTL_ENDPOINTS", &[0, 1, 2].map(|i| url(i, 0)).join(",")).attempt(&format!(
            "snapshot restore saved.db --if-new-cluster --wait={wait} --name=lockstep-{i} --data-dir={i}/data \
             --initial-cluster={initial} --initial-cluster-token=lockstep --initial-advertise-peer-urls={}",
            url(i, 1)
        ))
    }
}

#[test]
fn a_removed_member_returns_only_in_a_new_pod() {
    let mut pods = Deployment::of_pods();
    (0..3).for_each(|i| pods.start_pod(i, &[]));
    pods.expect_all_ready();
    let kept = [0, 1].map(|i| pods.members[i].ports[1].url()).join(" ");
    eventually("the removal", || pods.ctl(0).attempt(&format!("member retain --yes {kept}")));
    assert!(pods.process(2).wait_end().success());
    for same_or_none in [&[][..], &[("ETCD_REJOIN_INCARNATION", "")]] {
        pods.start_pod(2, same_or_none);
        pods.process(2).wait_end();
        assert_eq!(pods.count_started(), 2);
    }
    pods.start_pod(2, &[("ETCD_REJOIN_INCARNATION", "a new pod")]);
    pods.expect_all_ready();
    assert!(pods.dir.path().join("2/data/damaged/member/snap/db").exists());
}

#[test]
fn a_pod_stops_when_the_others_have_a_quorum() {
    let mut pods = Deployment::of_pods();
    (0..3).for_each(|i| pods.start_pod(i, &[]));
    pods.expect_all_ready();
    pods.process(0).stop();
    (1..3).for_each(|i| pods.expect_readiness(i, "200 ok"));
    pods.process(2).signal(libc::SIGTERM);
    eventually("the member holds on", || pods.members[2].server.iter().any(|it| it.log().contains("delays its stop")));
    pods.ok(1, "put still serving");
    pods.start_pod(0, &[]);
    pods.process(2).wait_end();
    eventually("a write", || pods.ctl(1).attempt("put without it"));
}

#[test]
fn empty_pods_wait_beside_their_archive_and_restore_a_snapshot_once() {
    let mut pods = Deployment::of_pods();
    let url = format!("file://{}/archive", pods.dir.path().display());
    let archive = [("ETCD_ARCHIVE_URL", url.as_str())];
    (0..3).for_each(|i| pods.start_pod(i, &archive));
    pods.expect_all_ready();
    pods.ok(0, "put greeting saved");
    pods.ok(0, "snapshot save saved.db");
    eventually("the archive has data", || pods.ctl(0).attempt(&format!("archive restore {url} --output=archived.db")));
    (0..3).for_each(|i| pods.lose_volume(i));
    assert!(pods.restore(2, "0s").is_err_and(|error| error.contains("only 0 of 2 other members answer")));
    assert!(pods.restore(0, "0s").expect("no restore").contains("only lockstep-2 restores"));

    (0..3).for_each(|i| pods.start_pod(i, &archive));
    (0..3).for_each(|i| pods.expect_readiness(i, "has a cluster's data: restore it"));
    pods.process(2).stop();
    assert_eq!(pods.restore(2, "30s"), Ok(String::new()));
    pods.start_pod(2, &archive);
    pods.expect_all_ready();
    (0..3).for_each(|i| assert_eq!(pods.ok(i, "get greeting"), "greeting\nsaved\n"));

    assert!(pods.restore(2, "30s").expect("no restore").contains("has a member"));
    pods.lose_volume(2);
    assert!(pods.restore(2, "30s").expect("no restore").contains("a member of a cluster answers"));
}

#[test]
fn the_chart_has_the_current_alerts() {
    let (source, copy) = ("dist/monitoring/alerts.yaml", "dist/helm/lockstep/files/alerts.yaml");
    assert!(read(source) == read(copy), "run `cp {source} {copy}`");
}
