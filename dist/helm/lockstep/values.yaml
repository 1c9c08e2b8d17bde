# docs/operating/helm.md has the procedures. Where Bitnami's etcd chart has the same value, it has the same name.

global:
  imageRegistry: "" # replaces image.registry
  imagePullSecrets: [] # beside image.pullSecrets
  defaultStorageClass: "" # without persistence.storageClass. global.storageClass replaces both
  compatibility:
    openshift:
      # auto: on OpenShift, leave out the user and group IDs 65532 and 1001. force: leave out all IDs. Or: disabled
      adaptSecurityContext: auto

# The number of members. When it falls, a job removes the surplus members. Their claims stay.
replicaCount: 3
preUpgradeJob:
  enabled: true # false: run `lockstepctl member retain` yourself

# Members without a vote, which serve all requests at the service FULLNAME-read. Their pods are FULLNAME-read-0 and so
# on, in the members' domain. They have the members' other values, but restore and adopt nothing.
# With replicas, the headless service lists all pods of the release.
readReplicas:
  replicaCount: "" # none. To end them, set 0 first: the job then removes them from the cluster. Their claims stay
  # Each of these replaces the members' value. Of the members' affinity, only the nodeAffinity applies.
  resources: {}
  nodeSelector: {}
  tolerations: []
  affinity: {} # without any, replicas prefer different nodes
  service: {type: ClusterIP, annotations: {}}
  # For a recovery with a root password: a replica whose pod you delete becomes a cluster of its own. No pod restarts.
  forceNewCluster: false
  forceNewClusterBumpAmount: 0 # raises the revision by at least this then, and compacts older ones

# A parent's default of bitnami/etcd, bitnamilegacy/etcd or milvusdb/etcd gives way to this repository, and so does
# its tag, if that is latest or 3.x.
image:
  registry: localhost
  repository: lockstep
  tag: "" # the chart's appVersion
  digest: "" # replaces the tag
  pullPolicy: IfNotPresent
  pullSecrets: [] # names of secrets

# These identify the cluster and its members, and cannot change after the installation.
nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
initialClusterToken: "" # NAMESPACE-FULLNAME

logLevel: info
autoCompactionMode: periodic
autoCompactionRetention: 1h # "0" keeps all history
autoDefrag: true

# A secret has a certificate for both server and client authentication, its key, and the CA. With DOMAIN for
# FULLNAME-headless.NAMESPACE.svc.cluster.local, the certificates need these names:
#   peer:   *.DOMAIN
#   client: those that clients use, and each pod's, from FULLNAME-0.DOMAIN on. With replicas, also FULLNAME-read,
#           and those from FULLNAME-read-0.DOMAIN on
auth:
  peer:
    secureTransport: true # cannot change after the installation
    # Without a secret or an issuer, the chart generates a certificate for 100 years, and discards the CA's key.
    # Under `helm template`, a job does that, and generates the password. It has a service account and a role of its
    # own, must reach the API server, and needs an image of 0.5 or later. In Argo CD, it runs in the wave -1.
    existingSecret: ""
    issuerRef: {} # of cert-manager: {name: …, kind: …}
    certFilename: tls.crt # the keys of existingSecret
    certKeyFilename: tls.key
    caFilename: ca.crt
  client:
    secureTransport: false # needs a secret or an issuer
    enableAuthentication: false # clients need a certificate of the same CA. A pod's own is in /etc/lockstep/client
    existingSecret: "" # without the wildcard of the peers' certificate, which opens the peer port
    issuerRef: {}
    extraDnsNames: [] # for the issuer's certificate
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt # "": the chart's jobs trust the CAs of the image
  # To change the password, run `lockstepctl user passwd root`, then update the value or secret, which the jobs read.
  # To turn authentication off, upgrade with create: false, then run `lockstepctl auth disable`.
  rbac:
    # Creates the user root, and enables authentication. Unset, it is true for a new release whose clients need no
    # certificates, and an existing release stays as it is. `helm template` takes every release for a new one.
    create: null
    rootPassword: "" # up to 72 bytes; without a secret, the chart generates one. An existing root keeps its own
    existingSecret: "" # the password must not end with a newline
    existingSecretPasswordKey: etcd-root-password

archive:
  url: "" # such as s3://backups/etcd
  existingSecret: "" # its keys become variables, such as AWS_ACCESS_KEY_ID
  instanceCredentials: false
  interval: 500ms
  retention: 168h
  recipients: [] # public keys of age, for which the archive is encrypted
  identitySecret: "" # has the private key, for the drill and for startFromArchive. The server does not get it
  identitySecretKey: identity
  drill:
    enabled: true # with a URL
    schedule: "17 3 * * *"
    wait: 30s # raised to twice the interval
    resources:
      requests: {cpu: 100m, memory: 256Mi}

# Members without data restore archive.url, unless a member with data answers within 40 s. Nothing may write to the
# archive meanwhile. If this stays on, pods that lose their volumes while the others are down form a second cluster.
startFromArchive:
  enabled: false
  extraArgs: [] # of `lockstepctl archive restore`, such as --to-revision=8, or --timeline=1 if there are several

# If all members are without data, the last one restores a snapshot of etcd or Lockstep, and the others join it.
# If this stays on, the loss of all volumes brings the snapshot back.
startFromSnapshot:
  enabled: false
  existingClaim: "" # all pods mount it, so on several nodes it must be ReadOnlyMany or ReadWriteMany
  snapshotFilename: "" # in that claim. Without a claim: a path in extraVolumeMounts, which initContainers can fill
  extraArgs: [] # of `lockstepctl snapshot restore`, such as --keep-revision for a drill

# Converts the volumes that Bitnami's chart has left under the same name. It may stay on.
adoptEtcdData: false
# The way back. Stops the cluster: in the place of the StatefulSet, a job for each volume converts it for etcd.
exportToEtcd: false

metrics:
  podMonitor:
    enabled: false
    interval: 30s
    additionalLabels: {}
  prometheusRule:
    enabled: false
    onlyOwn: false # true leaves out the rules that cover all clusters of a Prometheus, if another release has them
    additionalLabels: {}

# The metrics port stays open.
networkPolicy:
  enabled: false
  allowExternal: false # false: clients need the label FULLNAME-client=true, in this namespace
  extraIngress: []

service:
  type: ClusterIP
  annotations: {}
  ports:
    client: 2379

# Kubernetes does not allow a change of these after the installation.
persistence:
  enabled: true
  storageClass: "" # the default class; "-" is none
  accessModes: [ReadWriteOnce]
  size: 10Gi # the store of up to 2 GiB, its log, and space to defragment

# A deleted pod serves until the others have a quorum without it, but no longer than this.
terminationGracePeriodSeconds: 3600
minReadySeconds: 30 # for the DNS caches of clients. Not all versions of Kubernetes obey it for parallel pods
updateStrategy: {} # {type: OnDelete} leaves the restarts to you

# Fields that replace the chart's, such as {periodSeconds: 20}, or {enabled: false}.
startupProbe: {}
livenessProbe: {}
readinessProbe: {} # rollouts and the disruption budget depend on it
# Whole probes.
customStartupProbe: {}
customLivenessProbe: {}
customReadinessProbe: {}

# The budget counts ready pods. Of two members that depend on a relay, one is not ready.
pdb:
  create: true
  maxUnavailable: 1
  minAvailable: "" # replaces maxUnavailable

serviceAccount:
  create: true
  name: ""
  annotations: {}

# Enough for the default quota, with values of 1 KB or more. A memory limit must be twice the heap: see the manual's
# page on sizing.
resources:
  requests: {cpu: 250m, memory: 512Mi}

podAntiAffinityPreset: soft # hard: never two members on one node
affinity: {} # replaces the preset
topologySpreadConstraints: [] # replaces the preference for different zones

# For all pods, including those of jobs. So is the nodeAffinity of affinity.
nodeSelector: {}
tolerations: []
priorityClassName: ""
runtimeClassName: ""
schedulerName: ""
hostAliases: []
commonLabels: {}
podLabels: {}
podAnnotations: {}

podSecurityContext:
  enabled: true
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  enabled: true
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# For the server, and for the containers that read a backup. Flags are set as ETCD_ variables.
extraEnvVars: []
extraEnvVarsCM: "" # the name of a ConfigMap, for variables that the chart does not set
extraEnvVarsSecret: ""
extraVolumes: []
extraVolumeMounts: []

# For the members' pods, whose volume is called data. Both may contain templates.
initContainers: [] # they run before a restore
sidecars: []
