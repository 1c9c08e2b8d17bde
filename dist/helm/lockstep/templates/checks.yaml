{{- /* Refuses combinations of values that cannot work. values.schema.json checks each value alone. */}}
{{- $auth := .Values.auth }}
{{- $archive := .Values.archive }}

{{- range $port, $tls := pick $auth "peer" "client" }}
{{- if and $tls.existingSecret $tls.issuerRef }}
{{- fail (printf "auth.%s has both existingSecret and issuerRef: set one of them" $port) }}
{{- end }}
{{- if and (or $tls.existingSecret $tls.issuerRef $tls.enableAuthentication) (not $tls.secureTransport) }}
{{- fail (printf "auth.%s has settings for certificates, but no TLS: set auth.%s.secureTransport=true" $port $port) }}
{{- end }}
{{- end }}

{{- if and $auth.client.secureTransport (not (or $auth.client.existingSecret $auth.client.issuerRef)) }}
{{- fail "auth.client.secureTransport needs a certificate: set auth.client.existingSecret or auth.client.issuerRef" }}
{{- end }}
{{- if and $auth.client.enableAuthentication (not $auth.client.caFilename) }}
{{- fail "auth.client.enableAuthentication needs the CA of the clients: set auth.client.caFilename" }}
{{- end }}
{{- if and (or $auth.rbac.rootPassword $auth.rbac.existingSecret) (not $auth.rbac.create) }}
{{- fail "auth.rbac has a password, but authentication is off: set auth.rbac.create=true" }}
{{- end }}
{{- if and $auth.rbac.create (not $auth.peer.secureTransport) }}
{{- fail "auth.rbac.create needs auth.peer.secureTransport: with users, no member rejoins without a peer certificate" }}
{{- end }}

{{- if and .Values.startFromArchive.enabled (not $archive.url) }}
{{- fail "startFromArchive.enabled needs archive.url" }}
{{- end }}
{{- $isRead := or $archive.drill.enabled .Values.startFromArchive.enabled }}
{{- if and $archive.url $archive.recipients $isRead (not $archive.identitySecret) }}
{{- fail "the drill and startFromArchive need the private key: set archive.identitySecret, or switch them off" }}
{{- end }}

{{- /* All pods get the same variables. With these, each would take another's place or start a cluster of its own. */}}
{{- $identity := include "lockstep.memberEnv" . | fromYamlArray }}
{{- range $extra := .Values.extraEnvVars }}
{{- range $identity }}
{{- if eq .name $extra.name }}
{{- fail (printf "extraEnvVars cannot have %s: the chart sets it for each member" .name) }}
{{- end }}
{{- end }}
{{- if and (eq .name "ETCD_FORCE_NEW_CLUSTER") (gt (int $.Values.replicaCount) 1) }}
{{- fail "ETCD_FORCE_NEW_CLUSTER would split the cluster: use `lockstepctl cluster recover`" }}
{{- end }}
{{- end }}

{{- /* Under another name, Helm would delete the cluster and start an empty one. Kubernetes refuses other claims, but
only after the hooks have removed members. */}}
{{- $name := include "lockstep.fullname" . }}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace "" | dig "items" list }}
{{- $noted := .metadata.annotations | default dict }}
{{- $isOfRelease := eq (get $noted "meta.helm.sh/release-name") $.Release.Name }}
{{- if and $isOfRelease (eq (get $noted "lockstep/chart-path") $.Template.BasePath) }}
{{- if ne .metadata.name $name }}
{{- $advice := "keep nameOverride and fullnameOverride as they were" }}
{{- fail (printf "the cluster is called %s, and %s would be an empty one: %s" .metadata.name $name $advice) }}
{{- end }}
{{- if ne (get $noted "lockstep/persistence") (include "lockstep.persistence" $) }}
{{- fail (printf "persistence cannot change in an upgrade: keep it as %s" (get $noted "lockstep/persistence")) }}
{{- end }}
{{- end }}
{{- end }}

{{- $installed := include "lockstep.installedCluster" . | splitList "," | first }}
{{- $wanted := include "lockstep.initialCluster" . | splitList "," | first }}
{{- if and $installed (ne $installed $wanted) }}
{{- $advice := "keep auth.peer.secureTransport and clusterDomain as they were" }}
{{- fail (printf "the cluster has stored the member %s, which cannot become %s: %s" $installed $wanted $advice) }}
{{- end }}
