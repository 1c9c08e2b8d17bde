//! Keys and values that resemble those of Kubernetes, also in how they compress: pods of one deployment share their
//! spec, each has IDs of its own, and versions of an object differ in a few fields.

use crate::load::step;
use bytes::Bytes;
use std::cell::Cell;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

pub const DEPLOYMENTS: usize = 200;
const HEX: &[u8; 16] = b"0123456789abcdef";
/// A value ends with the time at which its write was due, in this many hexadecimal digits.
const STAMP_BYTES: usize = 12;

// In these texts, `%` stands for a digit of the deployment, `#` for one of the object, and `~` for one of its version.
const LEASE: &str = "k8s coordination.k8s.io/v1 Lease node-######## kube-node-lease \
    ########-####-####-####-############ \
    Node node-######## ########-####-####-####-############ v1 kubelet Update coordination.k8s.io/v1 ~~~~~~~~ FieldsV1 \
    {\"f:metadata\":{\"f:ownerReferences\":{\".\":{},\
    \"k:{\\\"uid\\\":\\\"########-####-####-####-############\\\"}\":{}}},\
    \"f:spec\":{\"f:holderIdentity\":{},\"f:leaseDurationSeconds\":{},\"f:renewTime\":{}}} node-######## 40 ~~~~~~~~ ";
const EVENT: &str = "k8s v1 Event app-%%%%%%%%-#####.################ team-%%%% ########-####-####-####-############ \
    kubelet Update v1 ~~~~~~~~ FieldsV1 {\"f:count\":{},\"f:firstTimestamp\":{},\"f:involvedObject\":{},\
    \"f:lastTimestamp\":{},\"f:message\":{},\"f:reason\":{},\"f:reportingComponent\":{},\"f:reportingInstance\":{},\
    \"f:source\":{\"f:component\":{},\"f:host\":{}},\"f:type\":{}} Pod ########-####-####-####-############ \
    spec.containers{main} Pulled Successfully pulled image \"registry.example.com/app-%%%%%%%%:v%.%%\" in #.###s \
    (#.###s including waiting). Image size: %%%%%%%% bytes. kubelet node-######## Normal ";
const POD: &str = "k8s v1 Pod app-%%%%%%%%-%%%%%%%%%%-##### team-%%%% ########-####-####-####-############ ######## \
    app.kubernetes.io/name app-%%%%%%%% pod-template-hash %%%%%%%%%% checksum/config \
    %%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%% prometheus.io/scrape true ReplicaSet \
    %%%%%%%%-%%%%-%%%%-%%%%-%%%%%%%%%%%% apps/v1 kube-controller-manager Update v1 FieldsV1 \
    {\"f:metadata\":{\"f:annotations\":{},\"f:generateName\":{},\"f:labels\":{},\"f:ownerReferences\":{}},\
    \"f:spec\":{\"f:dnsPolicy\":{},\"f:enableServiceLinks\":{},\"f:restartPolicy\":{},\"f:schedulerName\":{},\
    \"f:securityContext\":{},\"f:terminationGracePeriodSeconds\":{}}} kubelet Update v1 ~~~~~~~~ status \
    kube-api-access-##### token kube-root-ca.crt ca.crt namespace metadata.namespace Always ClusterFirst \
    node-######## default-scheduler node.kubernetes.io/not-ready Exists NoExecute node.kubernetes.io/unreachable \
    Exists NoExecute PreemptLowerPriority Running PodReadyToStartContainers True ~~~~~~~~ Initialized True ######## \
    Ready True ~~~~~~~~ ContainersReady True ~~~~~~~~ PodScheduled True ######## 10.#.##.## 10.##.##.## Burstable ";
/// A larger pod has more containers.
const CONTAINER: &str = "c-%%%%%% registry.example.com/app-%%%%%%%%:v%.%% --config=/etc/%%%%%%/config.yaml \
    http %%%% TCP \
    %%%%%%_URL https://%%%%%%%%.team-%%%%.svc.cluster.local %%%%%%_TOKEN secret-%%%%%%%% POD_NAME metadata.name \
    cpu %%%m memory %%%Mi /var/run/secrets/kubernetes.io/serviceaccount /healthz HTTP /dev/termination-log File \
    IfNotPresent \"k:{\\\"name\\\":\\\"c-%%%%%%\\\"}\":{\".\":{},\"f:args\":{},\"f:env\":{\".\":{},\
    \"k:{\\\"name\\\":\\\"%%%%%%_URL\\\"}\":{\".\":{},\"f:name\":{},\"f:value\":{}},\
    \"k:{\\\"name\\\":\\\"%%%%%%_TOKEN\\\"}\":{\".\":{},\"f:name\":{},\"f:valueFrom\":{\"f:secretKeyRef\":{}}}},\
    \"f:image\":{},\"f:imagePullPolicy\":{},\"f:livenessProbe\":{\".\":{},\"f:failureThreshold\":{},\
    \"f:httpGet\":{\".\":{},\"f:path\":{},\"f:port\":{},\"f:scheme\":{}},\"f:periodSeconds\":{}},\"f:name\":{},\
    \"f:resources\":{\".\":{},\"f:limits\":{\".\":{},\"f:cpu\":{},\"f:memory\":{}}},\"f:terminationMessagePath\":{}} \
    ~~~~~~~~ sha256:%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%%% \
    containerd://################################################################ ";

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// The objects of one resource, by their number.
pub struct Objects {
    pub prefix: &'static str,
    pub are_encrypted: bool,
    deployments: Vec<Template>,
}

struct Template {
    text: Vec<u8>,
    /// The offsets of the digits that belong to an object, and to its version.
    of_object: Vec<usize>,
    of_version: Vec<usize>,
}

impl Objects {
    pub fn leases() -> Objects {
        Objects::leases_of(485)
    }

    pub fn leases_of(bytes: usize) -> Objects {
        Objects::new("/registry/leases/", [LEASE, LEASE], &[bytes])
    }

    pub fn events() -> Objects {
        Objects::new("/registry/events/", [EVENT, EVENT], &[650])
    }

    /// Equally many pods have each of these sizes.
    pub fn pods(sizes: &[usize]) -> Objects {
        Objects::new("/registry/pods/", [POD, CONTAINER], sizes)
    }

    /// As an API server stores them with encryption at rest: no version shrinks, or resembles another.
    pub fn encrypted(self) -> Objects {
        Objects { are_encrypted: true, ..self }
    }

    /// The texts with their marks for digits. The digits of a version stand for the stamp.
    pub fn templates(&self) -> Vec<String> {
        let text =
            |template: &Template| format!("{}{}", String::from_utf8_lossy(&template.text), "~".repeat(STAMP_BYTES));
        self.deployments.iter().map(text).collect()
    }

    fn new(prefix: &'static str, [first, further]: [&str; 2], sizes: &[usize]) -> Objects {
        LazyLock::force(&EPOCH);
        let template = |number: usize| {
            let length = sizes[number % sizes.len()] - STAMP_BYTES;
            let mut text: Vec<u8> = first.bytes().chain(further.bytes().cycle()).take(length).collect();
            let [of_deployment, of_object, of_version] =
                b"%#~".map(|mark| (0..length).filter(|at| text[*at] == mark).collect::<Vec<_>>());
            draw_digits(&mut text, &of_deployment, !(number as u64));
            Template { text, of_object, of_version }
        };
        Objects { prefix, are_encrypted: false, deployments: (0..DEPLOYMENTS).map(template).collect() }
    }

    /// The order of keys has nothing to do with that of their numbers.
    pub fn key(&self, number: usize) -> Bytes {
        format!("{}app-{:016x}", self.namespace(number), step(&Cell::new(number as u64))).into()
    }

    /// The prefix of an object's key. Each deployment has a namespace.
    pub fn namespace(&self, number: usize) -> String {
        format!("{}team-{:03}/", self.prefix, number % DEPLOYMENTS)
    }

    pub fn value(&self, number: usize, due: Instant) -> Bytes {
        let (template, due_us) = (&self.deployments[number % DEPLOYMENTS], (due - *EPOCH).as_micros() as u64);
        let mut value = [&template.text, format!("{due_us:0STAMP_BYTES$x}").as_bytes()].concat();
        draw_digits(&mut value, &template.of_object, number as u64);
        draw_digits(&mut value, &template.of_version, due_us);
        if self.are_encrypted {
            let random = Cell::new(due_us << 24 ^ number as u64);
            for eight in value[..template.text.len()].chunks_mut(8) {
                eight.copy_from_slice(&step(&random).to_le_bytes()[..eight.len()]);
            }
        }
        value.into()
    }
}

/// When the write of this value was due. `None` for the empty value of a deletion.
pub fn due_of(value: &[u8]) -> Option<Instant> {
    let digits = std::str::from_utf8(value.last_chunk::<STAMP_BYTES>()?).ok()?;
    Some(*EPOCH + Duration::from_micros(u64::from_str_radix(digits, 16).ok()?))
}

fn draw_digits(text: &mut [u8], offsets: &[usize], seed: u64) {
    let random = Cell::new(seed);
    for sixteen in offsets.chunks(16) {
        let bits = step(&random);
        for (nth, at) in sixteen.iter().enumerate() {
            text[*at] = HEX[(bits >> (4 * nth)) as usize % 16];
        }
    }
}
