{{- $name := include "lockstep.fullname" . }}
{{- $auth := .Values.auth -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
data:
  initial-cluster: {{ include "lockstep.initialCluster" . }}
  replica-urls: {{ include "lockstep.replicaUrls" . | quote }}
  endpoints: {{ include "lockstep.endpoints" (list . .Values.replicaCount) }}
  {{ include "lockstep.sizeKey" . }}: "true" # see scaling.yaml
{{- $contexts := dict "member" . }}
{{- if include "lockstep.readCount" . }}
{{- $values := deepCopy .Values }}
{{- range $key, $value := include "lockstep.readValues" . | fromYaml }}
{{- $values = set $values $key $value }}
{{- end }}
{{- $contexts = set $contexts "replica" (set (set (omit . "Values") "Values" $values) "isReplica" true) }}
{{- end }}
{{- range $component, $_ := empty .Values.exportToEtcd | ternary $contexts dict }}
{{- $votes := eq $component "member" }}
{{- $selector := include ($votes | ternary "lockstep.selector" "lockstep.readSelector") . }}
{{- $snapshot := .Values.startFromSnapshot | default dict }}
{{- $snapshotClaim := and $snapshot.enabled $snapshot.existingClaim }}
{{- $restores := or .Values.startFromArchive.enabled $snapshot.enabled }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "lockstep.metadata" (list . ($votes | ternary "" "-read")) | nindent 2 }}
  {{- if $votes }}
  annotations: # for installed.yaml. The path tells apart several clusters of one parent chart
    lockstep/chart-path: {{ quote .Template.BasePath }}
    lockstep/persistence: {{ include "lockstep.persistence" . | quote }}
  {{- end }}
spec:
  serviceName: {{ $name }}-headless
  replicas: {{ int .Values.replicaCount }}
  minReadySeconds: {{ hasKey .Values "minReadySeconds" | ternary .Values.minReadySeconds 30 | int }}
  {{- /* Without the partition, a deleted pod could return with the former template. */}}
  {{- $strategy := .Values.updateStrategy | default dict }}
  {{- if ne (toString $strategy.type) "OnDelete" }}
  {{- $strategy = merge dict $strategy (dict "type" "RollingUpdate" "rollingUpdate" (dict "partition" 0)) }}
  {{- end }}
  updateStrategy: {{ toJson $strategy }}
  podManagementPolicy: Parallel # a member is ready when a majority runs, so none can wait for the one before it
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    {{- include "lockstep.pod" (list . $component) | nindent 4 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 3600 | int }}
      {{- $members := dict "matchLabels" (fromYaml $selector) }}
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
      {{- if or $restores .Values.initContainers }}
      initContainers:
      {{- end }}
      {{- with .Values.initContainers }}
        {{- tpl (toYaml .) $ | nindent 8 }}
      {{- end }}
      {{- if $restores }}
        - name: restore
          {{- include "lockstep.container" . | nindent 10 }}
          {{- if $snapshot.enabled }}
          command: [lockstepctl, snapshot, restore, --if-new-cluster, --wait=2m]
          args:
            - {{ print (empty $snapshotClaim | ternary "" "/etc/lockstep/seed/") $snapshot.snapshotFilename | quote }}
          {{- else }}
          command: [lockstepctl, archive, restore, --if-needed, --wait=40s] # longer than DNS is cached
          args:
            {{- include "lockstep.archiveArgs" . | nindent 12 }}
          {{- end }}
            - --name=$(ETCD_NAME)
            - --data-dir=$(ETCD_DATA_DIR)
            - --initial-advertise-peer-urls=$(ETCD_INITIAL_ADVERTISE_PEER_URLS)
            - --initial-cluster=$(ETCD_INITIAL_CLUSTER)
            - --initial-cluster-token=$(ETCD_INITIAL_CLUSTER_TOKEN)
            {{- $source := empty $snapshot.enabled | ternary .Values.startFromArchive $snapshot }}
            {{- include "lockstep.items" $source.extraArgs | nindent 12 }}
          {{- include "lockstep.envFrom" . | nindent 10 }}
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
            {{- if $snapshotClaim }}
            - {name: snapshot, mountPath: /etc/lockstep/seed, readOnly: true}
            {{- end }}
            {{- include "lockstep.archiveMounts" . | nindent 12 }}
      {{- end }}
      containers:
        - name: lockstep
          {{- include "lockstep.container" . | nindent 10 }}
          command: [lockstepd]
          {{- if include "lockstep.hasUsers" $ }}
          args: [--root-password-file=/etc/lockstep/password/password]
          {{- end }}
          {{- include "lockstep.envFrom" . | nindent 10 }}
          env:
            {{- include "lockstep.memberEnv" . | nindent 12 }}
            {{- include "lockstep.serverEnv" . | nindent 12 }}
            {{- include "lockstep.items" .Values.extraEnvVars | nindent 12 }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          {{- /* No quorum depends on the links of a replica. */}}
          {{- $probes := include "lockstep.probes" . }}
          {{- $votes | ternary $probes (replace "include=direct_links&" "" $probes) | indent 10 }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/lockstep}
            {{- if $auth.peer.secureTransport }}
            - {name: peer-tls, mountPath: /etc/lockstep/peer, readOnly: true}
            {{- end }}
            {{- if include "lockstep.hasUsers" $ }}
            - {name: password, mountPath: /etc/lockstep/password, readOnly: true}
            {{- end }}
            {{- include "lockstep.clientMount" . | nindent 12 }}
            {{- include "lockstep.items" .Values.extraVolumeMounts | nindent 12 }}
        {{- with .Values.sidecars }}
        {{- tpl (toYaml .) $ | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "lockstep.tlsVolume" (list . "peer") | nindent 8 }}
        {{- include "lockstep.tlsVolume" (list . "client") | nindent 8 }}
        {{- if include "lockstep.hasUsers" $ }}
        - name: password
          secret:
            secretName: {{ include "lockstep.passwordSecret" . | quote }}
            items: [{key: {{ include "lockstep.passwordKey" . | quote }}, path: password}]
        {{- end }}
        {{- with $snapshotClaim }}
        - {name: snapshot, persistentVolumeClaim: {claimName: {{ quote . }}, readOnly: true}}
        {{- end }}
        {{- if $restores }}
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
        {{- with include "lockstep.storageClass" $ }}
        storageClassName: {{ eq . "-" | ternary "" . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .size }}
  {{- end }}
  {{- end }}
{{- end }}
{{- if .Values.pdb.create }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
spec:
  {{- with .Values.pdb.minAvailable }}
  minAvailable: {{ . }}
  {{- else }}
  maxUnavailable: {{ toString .Values.pdb.maxUnavailable | trimPrefix "<nil>" | default 1 }}
  {{- end }}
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
