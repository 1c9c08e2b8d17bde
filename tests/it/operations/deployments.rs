//! The deployments in `dist/`: the variables of their containers start real members, which form a cluster, and the
//! paths of the probes answer. Needs no container program. The names of pods and services become ports of 127.0.0.1.

mod pods;

use serde_json::Value;
use tempfile::TempDir;

use crate::util::ctl::Ctl;
use crate::util::http::http_get;
use crate::util::leadership::across_elections;
use crate::util::port::Port;
use crate::util::process::{self, Process, lockstepd};
use crate::util::wait::eventually;
use crate::util::yaml::{list, read, text};

const IMAGE: &str = concat!("localhost/lockstep:", env!("CARGO_PKG_VERSION"));
/// The image's working directory.
const WORK_DIR: &str = "/var/lib/lockstep";
/// The ports of each container, for clients, members and metrics.
const PORTS: [u16; 3] = [2379, 2380, 2381];

type Variables = Vec<(String, String)>;

/// The members of a deployment. Each has a directory of its own, and the ports that stand for those of its container.
struct Deployment {
    dir: TempDir,
    members: Vec<Member>,
}

struct Member {
    /// The name by which the other containers reach this one.
    host: String,
    ports: [Port; 3],
    server: Option<Process>,
}

impl Deployment {
    fn new(hosts: impl Iterator<Item = String>) -> Deployment {
        let mut deployment = Deployment { dir: tempfile::tempdir().expect("a temporary folder"), members: Vec::new() };
        hosts.for_each(|host| deployment.add(host));
        deployment
    }

    fn add(&mut self, host: String) {
        let ports = std::array::from_fn(|_| Port::reserve());
        self.members.push(Member { host, ports, server: None });
    }

    /// Replaces the addresses of all containers, and those on which container `i` listens.
    fn adapt(&self, i: usize, text: &str) -> String {
        let mut text = text.to_owned();
        for (nth, member) in self.members.iter().enumerate() {
            for (number, port) in PORTS.iter().zip(&member.ports) {
                text = text.replace(&format!("http://{}:{number}", member.host), &port.url());
                text = text.replace(&format!("http://{}.store.svc:{number}", member.host), &port.url());
                if nth == i {
                    text = text.replace(&format!("http://0.0.0.0:{number}"), &port.url());
                }
            }
        }
        text
    }

    /// Starts the image's command, which has no flags, in container `i`.
    fn start(&mut self, i: usize, variables: &[(String, String)]) {
        let dir = self.dir.path().join(i.to_string());
        std::fs::create_dir_all(&dir).expect("a folder");
        let dir_text = dir.to_str().expect("temporary folders have plain names");
        let value = |value: &str| self.adapt(i, value).replace(WORK_DIR, dir_text);
        let variables: Variables = variables.iter().map(|(name, text)| (name.clone(), value(text))).collect();
        for (name, value) in variables.iter().filter(|(_, value)| value.contains("http")) {
            let urls = value.split(',').map(|part| part.rsplit('=').next().unwrap_or(part));
            urls.for_each(|url| assert!(url.starts_with("http://127.0.0.1:"), "{name} has another address: {value}"));
        }
        let variables: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        self.members[i].server = Some(process::start(process::command(&lockstepd(), &dir, &[], &variables)));
    }

    /// `lockstepctl` in container `i`.
    fn ctl(&self, i: usize) -> Ctl {
        Ctl::within(self.dir.path()).with("ETCDCTL_ENDPOINTS", &self.members[i].ports[0].url())
    }

    /// The output of a command in container `i` that only an election may fail.
    fn ok(&self, i: usize, line: &str) -> String {
        across_elections(&self.members[i].ports[0].url(), || self.ctl(i).attempt(line))
    }

    fn count_started(&self) -> usize {
        self.ok(0, "member list").matches(", started, ").count()
    }

    /// Checks that the last member has a value that was written through the first, and that every member has known all
    /// of its variables.
    fn check(&mut self) {
        self.ok(0, "put greeting hello");
        assert_eq!(self.ok(self.members.len() - 1, "get greeting"), "greeting\nhello\n");
        // A pod that the quorum needs stops only together with the others.
        self.members.iter().flat_map(|member| &member.server).for_each(|server| server.signal(libc::SIGTERM));
        for member in &mut self.members {
            let mut server = member.server.take().expect("a running member");
            server.wait_end();
            server.read_to_end();
            let unknown = server.seen.iter().find(|line| line.contains("unrecognized environment variable"));
            assert_eq!(unknown, None);
        }
    }
}

/// The variables of a container in the pod `name`, as the kubelet sets them.
fn pod_variables(container: &Value, name: &str) -> Variables {
    let mut variables = Variables::new();
    for entry in list(&container["env"]) {
        let value = match &entry["valueFrom"]["fieldRef"]["fieldPath"] {
            Value::Null => text(&entry["value"]),
            field if field == "metadata.namespace" => "store",
            field if field == "metadata.uid" => "the first pod",
            field => {
                assert_eq!(field, "metadata.name");
                name
            }
        };
        // `$(NAME)` is the value of an earlier variable.
        let expand = |value: String, (name, earlier): &(String, String)| value.replace(&format!("$({name})"), earlier);
        let value = variables.iter().fold(value.to_owned(), expand);
        variables.push((text(&entry["name"]).to_owned(), value));
    }
    variables
}

#[test]
fn the_stateful_set_forms_a_cluster_and_grows() {
    let objects = read("dist/kubernetes/lockstep.yaml");
    let set = objects.iter().find(|object| object["kind"] == "StatefulSet").expect("a StatefulSet");
    let (name, spec) = (text(&set["metadata"]["name"]), &set["spec"]);
    let (service, pod) = (&spec["serviceName"], &spec["template"]);
    let container = &pod["spec"]["containers"][0];
    assert_eq!(container["image"], IMAGE);
    assert_eq!(container["volumeMounts"][0]["mountPath"], WORK_DIR);
    for object in &objects {
        let selector = &object["spec"]["selector"];
        let labels = selector.get("matchLabels").unwrap_or(selector);
        assert_eq!(labels, &pod["metadata"]["labels"], "{} selects other pods", object["kind"]);
    }
    assert!(objects.iter().any(|object| object["kind"] == "Service"
        && &object["metadata"]["name"] == service
        && object["spec"]["clusterIP"] == "None"));

    let host = |i| format!("{name}-{i}.{}", text(service));
    let replicas: usize = text(&spec["replicas"]).parse().expect("a number");
    let mut deployment = Deployment::new((0..replicas).map(host));
    for i in 0..replicas {
        deployment.start(i, &pod_variables(container, &format!("{name}-{i}")));
    }
    let is_ok = |deployment: &Deployment, i: usize, probe: &str| {
        let get = &container[probe]["httpGet"];
        let port = list(&container["ports"]).iter().find(|port| port["name"] == get["port"]).expect("a known port");
        let number: u16 = text(&port["containerPort"]).parse().expect("a number");
        let nth = PORTS.iter().position(|port| *port == number).expect("one of the three ports");
        match http_get(&deployment.members[i].ports[nth].url(), text(&get["path"])) {
            Some((200, _)) => Ok(()),
            answer => Err(format!("the {probe} of member {i}: {answer:?}")),
        }
    };
    for i in 0..replicas {
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            eventually(probe, || is_ok(&deployment, i, probe));
        }
    }
    // The probes use the metrics port, which may report ready before the member has published its name.
    eventually("all members have started", || deployment.count_started() == replicas);

    // One more member, as `docs/operating/containers.md` adds it. It is ready once it votes.
    deployment.add(host(replicas));
    deployment.start(replicas, &pod_variables(container, &format!("{name}-{replicas}")));
    eventually("the new member is ready", || is_ok(&deployment, replicas, "readinessProbe"));
    deployment.check();
}

#[test]
fn the_compose_file_forms_a_cluster() {
    let file = read("dist/compose/compose.yaml").remove(0);
    let services = file["services"].as_object().expect("services");
    let mut deployment = Deployment::new(services.keys().cloned());
    for (i, service) in services.values().enumerate() {
        assert_eq!(service["image"], IMAGE);
        let volume = text(&service["volumes"][0]).split_once(':').expect("a name and a path");
        assert!(file["volumes"].get(volume.0).is_some() && volume.1 == WORK_DIR, "{volume:?}");
        let variables = service["environment"].as_object().expect("variables");
        let variables = variables.iter().map(|(name, value)| (name.clone(), text(value).to_owned()));
        deployment.start(i, &variables.collect::<Variables>());
    }
    for (i, service) in services.values().enumerate() {
        let test: Vec<&str> = list(&service["healthcheck"]["test"]).iter().map(text).collect();
        assert_eq!(test[..2], ["CMD", "lockstepctl"]);
        eventually("the health check passes", || deployment.ctl(i).attempt(&test[2..].join(" ")));
    }
    assert_eq!(deployment.count_started(), services.len());
    deployment.check();
}
