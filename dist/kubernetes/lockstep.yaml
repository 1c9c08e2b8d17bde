# Lockstep with three members. docs/operating/containers.md shows how to start, scale, upgrade and repair it.
#
# The members reach each other by the names of their pods, and so return by themselves when a pod moves to another node.
# Everybody in the cluster's network can read and write all keys: see docs/operating/tls.md and docs/operating/users.md.
# The chart in dist/helm has TLS, a root password, an archive and monitoring.
apiVersion: v1
kind: Service
metadata:
  name: lockstep # for clients: any member that is ready
  labels: {app.kubernetes.io/name: lockstep}
spec:
  selector: {app.kubernetes.io/name: lockstep}
  ports:
    - {name: client, port: 2379, targetPort: client}
---
apiVersion: v1
kind: Service
metadata:
  name: lockstep-members # a name for each pod, such as lockstep-0.lockstep-members
  labels: {app.kubernetes.io/name: lockstep}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members must find each other before they are ready
  selector: {app.kubernetes.io/name: lockstep}
  ports:
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
# The budget counts ready pods. Of two members that depend on a relay, one is not ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lockstep
  labels: {app.kubernetes.io/name: lockstep}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: lockstep}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lockstep
  labels: {app.kubernetes.io/name: lockstep}
spec:
  serviceName: lockstep-members
  replicas: 3
  minReadySeconds: 30 # for the DNS caches of clients
  podManagementPolicy: Parallel # a member is ready when a majority runs, so none can wait for the one before it
  selector:
    matchLabels: {app.kubernetes.io/name: lockstep}
  template:
    metadata:
      labels: {app.kubernetes.io/name: lockstep}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false # a Service named etcd would set ETCD_ variables
      terminationGracePeriodSeconds: 3600 # the limit of ETCD_STOP_KEEPS_QUORUM
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity: # members on one node fail together. A preference, so that fewer nodes do for a trial
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: lockstep}
      topologySpreadConstraints: # the same for zones
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: lockstep}
      containers:
        - name: lockstep
          image: localhost/lockstep:0.8.0
          env:
            - name: ETCD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: ETCD_DATA_DIR
              value: /var/lib/lockstep/data
            - name: ETCD_LISTEN_CLIENT_URLS
              value: http://0.0.0.0:2379
            - name: ETCD_ADVERTISE_CLIENT_URLS # resolves in every namespace
              value: http://$(ETCD_NAME).lockstep-members.$(POD_NAMESPACE).svc:2379
            - name: ETCD_LISTEN_PEER_URLS
              value: http://0.0.0.0:2380
            - name: ETCD_INITIAL_ADVERTISE_PEER_URLS # stored in the membership: do not change it later
              value: http://$(ETCD_NAME).lockstep-members:2380
            - name: ETCD_LISTEN_METRICS_URLS # stays without TLS, for the probes and Prometheus
              value: http://0.0.0.0:2381
            - name: ETCD_INITIAL_CLUSTER # the first members. Further pods ask them to be added
              value: "\
                lockstep-0=http://lockstep-0.lockstep-members:2380,\
                lockstep-1=http://lockstep-1.lockstep-members:2380,\
                lockstep-2=http://lockstep-2.lockstep-members:2380"
            - name: ETCD_INITIAL_CLUSTER_TOKEN # another one for each cluster
              value: lockstep
            - name: ETCD_AUTO_REJOIN # a pod with an empty volume joins the cluster by itself
              value: "true"
            - name: ETCD_REJOIN_INCARNATION # a removed member returns in a new pod, but not when its container restarts
              valueFrom: {fieldRef: {fieldPath: metadata.uid}}
            - name: ETCD_STOP_KEEPS_QUORUM # a deleted pod serves until the others have a quorum without it
              value: "true"
            - name: ETCD_BOOTSTRAP_BESIDE_ARCHIVE # if you add ETCD_ARCHIVE_URL: no empty cluster beside its data
              value: "false"
            - name: ETCD_AUTO_PROMOTE_LEARNERS # an added member votes as soon as it has the data
              value: "true"
            - name: ETCD_AUTO_COMPACTION_RETENTION # the history to keep, such as 1h; 0 keeps all
              value: "0"
            - name: ETCD_AUTO_DEFRAG
              value: "true"
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          startupProbe: # no answer while the member opens a large store: up to 30 minutes
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 900
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: "/readyz?include=direct_links", port: metrics}
            periodSeconds: 2
            timeoutSeconds: 15
            failureThreshold: 5
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/lockstep}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi # the store of up to 2 GiB, its log, and space to defragment
