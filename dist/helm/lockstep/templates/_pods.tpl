{{/*
What the pods of the members and of the jobs have in common. A value that is new needs its default in the
templates, too: `helm upgrade --reuse-values` does not read the new values.yaml.
*/}}

{{/* The template of each pod. Takes the context and the component. Further fields of its spec may follow. */}}
{{- define "lockstep.pod" -}}
{{- $ := first . }}
{{- $values := $.Values }}
{{- $labels := set (include "lockstep.selector" $ | fromYaml) "app.kubernetes.io/component" (last .) }}
{{- $isJob := not (has (last .) (list "member" "replica")) }}
{{- if $isJob }}
{{- $labels = set $labels (print (include "lockstep.fullname" $) "-client") "true" }}{{/* for the network policy */}}
{{- end }}
{{- $annotations := $values.podAnnotations | default dict }}
{{- /* A mesh's ordinary sidecar keeps a job from completing. Jobs that call the members may need a sidecar. */}}
{{- if has (last .) (list "secrets" "export") }}
{{- $labels = set $labels "sidecar.istio.io/inject" "false" }}
{{- $annotations = merge (dict "linkerd.io/inject" "disabled") (omit $annotations "sidecar.istio.io/inject") }}
{{- else if and $isJob (semverCompare ">=1.29.0-0" $.Capabilities.KubeVersion.Version) }}
{{- $native := dict
  "sidecar.istio.io/nativeSidecar" "true"
  "config.alpha.linkerd.io/proxy-enable-native-sidecar" "true"
  "config.beta.linkerd.io/proxy-enable-native-sidecar" "true" }}
{{- $annotations = merge dict $annotations $native }}
{{- end }}
{{- $labels = merge $labels ($values.podLabels | default dict) ($values.commonLabels | default dict) -}}
metadata:
  labels: {{- toYaml $labels | nindent 4 }}
  {{- with $annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if eq (last .) "secrets" }}
  serviceAccountName: {{ include "lockstep.fullname" $ }}-secrets
  automountServiceAccountToken: true
  {{- else }}
  serviceAccountName: {{ include "lockstep.serviceAccount" $ | quote }}
  automountServiceAccountToken: false
  {{- end }}
  enableServiceLinks: false {{- /* a Service named etcd would set ETCD_ variables */}}
  {{- include "lockstep.securityContext" (list $ $values.podSecurityContext) | nindent 2 }}
  {{- $secrets := list }}
  {{- $global := ($values.global).imagePullSecrets | default list }}
  {{- range concat (kindIs "slice" $global | ternary $global (list $global)) ($values.image.pullSecrets | default list) }}
  {{- $secrets = append $secrets (kindIs "map" . | ternary . (dict "name" .)) | uniq }}
  {{- end }}
  {{- $fields := pick $values "nodeSelector" "tolerations" "hostAliases" }}
  {{- $fields = merge $fields (pick $values "priorityClassName" "runtimeClassName" "schedulerName") }}
  {{- if $isJob }}
  {{- $fields = set $fields "affinity" (pick ($values.affinity | default dict) "nodeAffinity") }}
  restartPolicy: Never
  {{- end }}
  {{- range $key, $value := set $fields "imagePullSecrets" $secrets }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
{{- end }}

{{- define "lockstep.container" -}}
{{- $image := .Values.image }}
{{- if regexMatch "(^|/)(bitnami|bitnamilegacy|milvusdb)/etcd$" (toString $image.repository) }}
{{- if $image.digest }}
{{- fail (printf "image.repository is %s, which has no Lockstep: set it beside image.digest" $image.repository) }}
{{- end }}
{{- $registry := eq (toString $image.registry) "docker.io" | ternary "localhost" $image.registry }}
{{- $tag := regexMatch "^(latest$|v?3[.])" (toString $image.tag) | ternary "" $image.tag }}
{{- $image = dict "registry" $registry "repository" "lockstep" "tag" $tag }}
{{- end }}
{{- $name := list ((.Values.global).imageRegistry | default $image.registry) $image.repository | compact | join "/" }}
{{- $tag := printf ":%s" ($image.tag | default .Chart.AppVersion) -}}
image: {{ print $name (empty $image.digest | ternary $tag (print "@" $image.digest)) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{ include "lockstep.securityContext" (list . .Values.containerSecurityContext) }}
{{- end }}

{{/* Takes the context and the value. OpenShift assigns IDs from the namespace's range, and refuses others. */}}
{{- define "lockstep.securityContext" -}}
{{- $ := first . }}
{{- if (last .).enabled }}
{{- $context := omit (last .) "enabled" }}
{{- $mode := ((($.Values.global).compatibility).openshift).adaptSecurityContext | default "auto" | toString }}
{{- if not (has $mode (list "auto" "force" "disabled")) }}
{{- fail "global.compatibility.openshift.adaptSecurityContext must be auto, force or disabled" }}
{{- end }}
{{- $isDetected := and (eq $mode "auto") ($.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
{{- range $key, $id := pick $context "runAsUser" "runAsGroup" "fsGroup" }}
{{- if or (eq $mode "force") (and $isDetected (has (int $id) (list 65532 1001))) }}
{{- $context = omit $context $key }}
{{- end }}
{{- end -}}
securityContext: {{ toJson $context }}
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
- name: {{ if .isReplica }}VOTERS{{ else }}ETCD_INITIAL_CLUSTER{{ end }}
  valueFrom: {configMapKeyRef: {name: {{ include "lockstep.fullname" . | quote }}, key: initial-cluster}}
{{- if .isReplica }}
- name: ETCD_INITIAL_CLUSTER
  value: $(VOTERS),$(ETCD_NAME)=$(ETCD_INITIAL_ADVERTISE_PEER_URLS)
{{- end }}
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

{{- define "lockstep.passwordKey" -}}
{{ .Values.auth.rbac.existingSecretPasswordKey | default "etcd-root-password" }}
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
{{- if include "lockstep.hasUsers" $ }}
- {name: ETCDCTL_USER, value: root}
- name: ETCDCTL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "lockstep.passwordSecret" $ | quote }}
      key: {{ include "lockstep.passwordKey" $ | quote }}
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

{{- define "lockstep.envFrom" -}}
{{- $sources := list }}
{{- with .Values.extraEnvVarsCM }}
{{- $sources = append $sources (dict "configMapRef" (dict "name" .)) }}
{{- end }}
{{- range list .Values.extraEnvVarsSecret .Values.archive.existingSecret | compact }}
{{- $sources = append $sources (dict "secretRef" (dict "name" .)) }}
{{- end }}
{{- with $sources -}}
envFrom: {{ toJson . }}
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
