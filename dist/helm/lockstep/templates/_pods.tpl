{{/* What the pods of the members and of the jobs have in common. */}}

{{- define "lockstep.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false {{- /* a Service named etcd would set ETCD_ variables */}}
{{- if .Values.podSecurityContext.enabled }}
securityContext: {{- omit .Values.podSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .Values "nodeSelector" "tolerations" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "lockstep.container" -}}
{{- $image := .Values.image }}
{{- $name := list $image.registry $image.repository | compact | join "/" }}
{{- $tag := printf ":%s" ($image.tag | default .Chart.AppVersion) -}}
image: {{ print $name (empty $image.digest | ternary $tag (print "@" $image.digest)) | quote }}
imagePullPolicy: {{ $image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- if .Values.containerSecurityContext.enabled }}
securityContext: {{- omit .Values.containerSecurityContext "enabled" | toYaml | nindent 2 }}
{{- end }}
{{- end }}

{{/* The variables that tell a member who it is. The list of members is in a ConfigMap, so scaling restarts no pod. */}}
{{- define "lockstep.memberEnv" -}}
- name: ETCD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: ETCD_DATA_DIR
  value: /var/lib/lockstep/data
- name: ETCD_INITIAL_ADVERTISE_PEER_URLS
  value: {{ include "lockstep.peerUrl" (list . "$(ETCD_NAME)") }}
- name: ETCD_INITIAL_CLUSTER
  valueFrom: {configMapKeyRef: {name: {{ include "lockstep.fullname" . | quote }}, key: initial-cluster}}
- name: ETCD_INITIAL_CLUSTER_TOKEN
  value: {{ include "lockstep.token" . | quote }}
{{- end }}

{{/* The volume with the certificate of a port. Takes the context, and "peer" or "client". */}}
{{- define "lockstep.tlsVolume" -}}
{{- $ := first . }}
{{- $port := last . }}
{{- $tls := get $.Values.auth $port }}
{{- if $tls.secureTransport -}}
- name: {{ $port }}-tls
  secret:
    secretName: {{ $tls.existingSecret | default (printf "%s-%s-tls" (include "lockstep.fullname" $) $port) | quote }}
    {{- if $tls.existingSecret }}
    items:
      - {key: {{ quote $tls.certFilename }}, path: tls.crt}
      - {key: {{ quote $tls.certKeyFilename }}, path: tls.key}
      {{- with $tls.caFilename }}
      - {key: {{ quote . }}, path: ca.crt}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}

{{- define "lockstep.passwordSecret" -}}
{{ .Values.auth.rbac.existingSecret | default (include "lockstep.fullname" .) }}
{{- end }}

{{/* The labels of a job's pod. Takes the context and the component. The last one passes the network policy. */}}
{{- define "lockstep.jobLabels" -}}
{{- $ := first . }}
{{- $own := dict "app.kubernetes.io/component" (last .) (print (include "lockstep.fullname" $) "-client") "true" }}
{{- include "lockstep.labels" $ | fromYaml | merge $own | toYaml }}
{{- end }}

{{- define "lockstep.clientTlsEnv" -}}
{{- $client := .Values.auth.client }}
{{- if and $client.secureTransport $client.caFilename }}
- {name: ETCDCTL_CACERT, value: /etc/lockstep/client/ca.crt}
{{- end }}
{{- if $client.enableAuthentication }}
- {name: ETCDCTL_CERT, value: /etc/lockstep/client/tls.crt}
- {name: ETCDCTL_KEY, value: /etc/lockstep/client/tls.key}
{{- end }}
{{- end }}

{{/* The variables of lockstepctl in a job. Takes the context, and the number of members to connect to. */}}
{{- define "lockstep.clientEnv" -}}
{{- $ := first . }}
{{- $auth := $.Values.auth -}}
- {name: ETCDCTL_ENDPOINTS, value: {{ include "lockstep.endpoints" . | quote }}}
{{- include "lockstep.clientTlsEnv" $ }}
{{- if $auth.rbac.create }}
- {name: ETCDCTL_USER, value: root}
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "lockstep.passwordSecret" $ | quote }}
      key: {{ quote $auth.rbac.existingSecretPasswordKey }}
{{- end }}
{{- end }}

{{- define "lockstep.clientMount" -}}
{{- if .Values.auth.client.secureTransport -}}
- {name: client-tls, mountPath: /etc/lockstep/client, readOnly: true}
{{- end }}
{{- end }}

{{/* What lockstepctl needs to read the archive. */}}
{{- define "lockstep.archiveArgs" -}}
- {{ quote .Values.archive.url }}
{{- if .Values.archive.instanceCredentials }}
- --instance-credentials
{{- end }}
{{- if .Values.archive.identitySecret }}
- {{ print "--identity=/etc/lockstep/identity/" .Values.archive.identitySecretKey | quote }}
{{- end }}
{{- end }}

{{- define "lockstep.archiveEnvFrom" -}}
{{- with .Values.archive.existingSecret -}}
envFrom: [{secretRef: {name: {{ quote . }}}}]
{{- end }}
{{- end }}

{{- define "lockstep.archiveMounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.archive.identitySecret }}
- {name: identity, mountPath: /etc/lockstep/identity, readOnly: true}
{{- end }}
{{ include "lockstep.items" .Values.extraVolumeMounts }}
{{- end }}

{{- define "lockstep.archiveVolumes" -}}
- {name: tmp, emptyDir: {}}
{{- with .Values.archive.identitySecret }}
- {name: identity, secret: {secretName: {{ quote . }}}}
{{- end }}
{{- end }}

{{/* The items of a list, to continue another one. */}}
{{- define "lockstep.items" -}}
{{ if . }}{{ toYaml . }}{{ end }}
{{- end }}
