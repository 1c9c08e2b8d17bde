# docs/operating/helm.md explains these values. Where Bitnami's etcd chart has the same value, it has the same name.

# The number of members. Change it with `helm upgrade`, which removes surplus members before their pods end.
replicaCount: 3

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

auth:
  peer:
    secureTransport: true # cannot change after the installation
    # Without a secret or an issuer, the chart generates a certificate, and keeps it over upgrades.
    existingSecret: ""
    issuerRef: {} # of cert-manager: {name: …, kind: …}
    certFilename: tls.crt # the keys of existingSecret
    certKeyFilename: tls.key
    caFilename: ca.crt
  client:
    secureTransport: false # needs a secret or an issuer
    enableAuthentication: false # clients need a certificate of the same CA
    existingSecret: "" # without the wildcard of the peers' certificate, which opens the peer port
    issuerRef: {}
    extraDnsNames: [] # for the issuer's certificate
    certFilename: tls.crt
    certKeyFilename: tls.key
    caFilename: ca.crt # "": the chart's jobs trust the CAs of the image
  rbac:
    create: false # creates the user root, and enables authentication
    rootPassword: "" # generated if there is no secret either. A later change does not reach the cluster
    existingSecret: ""
    existingSecretPasswordKey: etcd-root-password

archive:
  url: "" # such as s3://backups/etcd
  existingSecret: "" # its keys become variables, such as AWS_ACCESS_KEY_ID
  instanceCredentials: false
  interval: 500ms
  retention: 168h
  recipients: [] # public keys of age
  identitySecret: "" # has the private key, for the drill and for startFromArchive. The server does not get it
  identitySecretKey: identity
  drill:
    enabled: true # with a URL
    schedule: "17 3 * * *"
    wait: 30s # must be longer than the interval
    resources:
      requests: {cpu: 100m, memory: 256Mi}

# Members without data restore archive.url, unless another one serves clients.
startFromArchive:
  enabled: false
  extraArgs: [] # of `lockstepctl archive restore`, such as --to-revision=8

metrics:
  podMonitor:
    enabled: false
    interval: 30s
    additionalLabels: {}
  prometheusRule:
    enabled: false # the rules cover all clusters of a Prometheus: enable them in one release
    additionalLabels: {}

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

# The budget counts ready pods. A member that relays for another is ready, but cannot be spared: drain no node while the
# alert PeerRelayed fires, or `lockstepctl doctor` reports a relay.
pdb:
  create: true
  maxUnavailable: 1

serviceAccount:
  create: true
  name: ""
  annotations: {}

resources:
  requests: {cpu: 250m, memory: 512Mi}

podAntiAffinityPreset: soft # hard: never two members on one node
affinity: {} # replaces the preset
topologySpreadConstraints: [] # replaces the preference for different zones
nodeSelector: {}
tolerations: []
priorityClassName: ""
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

# For the server, and for the containers that read the archive. Flags are set as ETCD_ variables.
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []
