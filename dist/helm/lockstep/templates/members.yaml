{{- $name := include "lockstep.fullname" . }}
{{- $auth := .Values.auth -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
data:
  initial-cluster: {{ include "lockstep.initialCluster" . }}
  endpoints: {{ include "lockstep.endpoints" (list . .Values.replicaCount) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
  annotations: # for checks.yaml. The path tells apart several clusters of one parent chart
    lockstep/chart-path: {{ quote .Template.BasePath }}
    lockstep/persistence: {{ include "lockstep.persistence" . | quote }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ int .Values.replicaCount }}
  podManagementPolicy: Parallel # a member is ready when a majority runs, so none can wait for the one before it
  selector:
    matchLabels: {{- include "lockstep.selector" . | nindent 6 }}
  template:
    metadata:
      {{- $labels := include "lockstep.selector" . | fromYaml }}
      {{- $labels = merge $labels (.Values.podLabels | default dict) (.Values.commonLabels | default dict) }}
      labels: {{- toYaml $labels | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "lockstep.pod" . | nindent 6 }}
      serviceAccountName: {{ include "lockstep.serviceAccount" . | quote }}
      terminationGracePeriodSeconds: 30 # a leader transfers its leadership before it stops: a few seconds
      {{- $members := dict "matchLabels" (include "lockstep.selector" . | fromYaml) }}
      {{- $node := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $members }}
      {{- if .Values.affinity }}
      affinity: {{- toYaml .Values.affinity | nindent 8 }}
      {{- else if eq .Values.podAntiAffinityPreset "hard" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $node }}]
      {{- else if eq .Values.podAntiAffinityPreset "soft" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $node }}}]
      {{- end }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway # nodes without zones are accepted
          labelSelector: {{ toJson $members }}
        {{- end }}
      {{- if .Values.startFromArchive.enabled }}
      initContainers:
        - name: restore
          {{- include "lockstep.container" . | nindent 10 }}
          command: [lockstepctl, archive, restore, --if-needed]
          args:
            {{- include "lockstep.archiveArgs" . | nindent 12 }}
            - --name=$(ETCD_NAME)
            - --data-dir=$(ETCD_DATA_DIR)
            - --initial-advertise-peer-urls=$(ETCD_INITIAL_ADVERTISE_PEER_URLS)
            - --initial-cluster=$(ETCD_INITIAL_CLUSTER)
            - --initial-cluster-token=$(ETCD_INITIAL_CLUSTER_TOKEN)
            {{- include "lockstep.items" .Values.startFromArchive.extraArgs | nindent 12 }}
          {{- include "lockstep.archiveEnvFrom" . | nindent 10 }}
          env:
            {{- include "lockstep.memberEnv" . | nindent 12 }}
            - name: ETCDCTL_ENDPOINTS # nothing is restored if one of them serves clients
              valueFrom: {configMapKeyRef: {name: {{ quote $name }}, key: endpoints}}
            {{- include "lockstep.clientTlsEnv" . | nindent 12 }}
            {{- include "lockstep.items" .Values.extraEnvVars | nindent 12 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/lockstep}
            {{- include "lockstep.clientMount" . | nindent 12 }}
            {{- include "lockstep.archiveMounts" . | nindent 12 }}
      {{- end }}
      containers:
        - name: lockstep
          {{- include "lockstep.container" . | nindent 10 }}
          command: [lockstepd]
          {{- if $auth.rbac.create }}
          args: [--root-password-file=/etc/lockstep/password/password]
          {{- end }}
          {{- include "lockstep.archiveEnvFrom" . | nindent 10 }}
          env:
            {{- include "lockstep.memberEnv" . | nindent 12 }}
            {{- include "lockstep.serverEnv" . | nindent 12 }}
            {{- include "lockstep.items" .Values.extraEnvVars | nindent 12 }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          startupProbe: # no answer while the member opens a large store: up to 30 minutes
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 2
            failureThreshold: 900
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          {{- /* A single member with a damaged row still serves its other keys. An upgrade that scales down to one
          member leaves the probe to the next upgrade: a change would restart that member. */}}
          {{- $wasSingle := include "lockstep.installedCluster" . | contains "," | not }}
          {{- $isSingle := and $wasSingle (eq (int .Values.replicaCount) 1) }}
          readinessProbe:
            httpGet: {path: {{ $isSingle | ternary (quote "/readyz?exclude=store_intact") "/readyz" }}, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 15
            failureThreshold: 5
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/lockstep}
            {{- if $auth.peer.secureTransport }}
            - {name: peer-tls, mountPath: /etc/lockstep/peer, readOnly: true}
            {{- end }}
            {{- if $auth.rbac.create }}
            - {name: password, mountPath: /etc/lockstep/password, readOnly: true}
            {{- end }}
            {{- include "lockstep.clientMount" . | nindent 12 }}
            {{- include "lockstep.items" .Values.extraVolumeMounts | nindent 12 }}
      volumes:
        {{- include "lockstep.tlsVolume" (list . "peer") | nindent 8 }}
        {{- include "lockstep.tlsVolume" (list . "client") | nindent 8 }}
        {{- if $auth.rbac.create }}
        - name: password
          secret:
            secretName: {{ include "lockstep.passwordSecret" . | quote }}
            items: [{key: {{ quote $auth.rbac.existingSecretPasswordKey }}, path: password}]
        {{- end }}
        {{- if .Values.startFromArchive.enabled }}
        {{- include "lockstep.archiveVolumes" . | nindent 8 }}
        {{- end }}
        {{- include "lockstep.items" .Values.extraVolumes | nindent 8 }}
  {{- with .Values.persistence }}
  {{- if not .enabled }}
        - {name: data, emptyDir: {}}
  {{- else }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: {{ toJson .accessModes }}
        {{- with .storageClass }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .size }}
  {{- end }}
  {{- end }}
{{- if .Values.pdb.create }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: {{ .Values.pdb.maxUnavailable }}
  selector:
    matchLabels: {{- include "lockstep.selector" . | nindent 6 }}
{{- end }}
{{- if .Values.serviceAccount.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "lockstep.serviceAccount" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "lockstep.labels" . | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
automountServiceAccountToken: false
{{- end }}
