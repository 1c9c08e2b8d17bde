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
{{- if and (or $auth.rbac.rootPassword $auth.rbac.existingSecret $auth.rbac.enabled) (not (include "lockstep.hasUsers" .)) }}
{{- fail "auth.rbac has settings, but authentication is off: set auth.rbac.create=true" }}
{{- end }}
{{- if and (gt ($auth.rbac.rootPassword | default "" | len) 72) (not $auth.rbac.existingSecret) }}
{{- fail "auth.rbac.rootPassword has more than 72 bytes, the limit of bcrypt" }}
{{- end }}
{{- if and $auth.peer.existingSecret (not $auth.peer.caFilename) }}
{{- fail "auth.peer.existingSecret needs the CA of the peers: set auth.peer.caFilename" }}
{{- end }}
{{- /* Adopted members keep the peer URLs that they have. */}}
{{- if and (include "lockstep.hasUsers" .) (not $auth.peer.secureTransport) (not (include "lockstep.adopts" .)) }}
{{- $advice := "set auth.peer.secureTransport=true, or auth.rbac.create=false for an open cluster" }}
{{- fail (print "with users, no member rejoins without a peer certificate: " $advice) }}
{{- end }}

{{- $replicas := include "lockstep.readCount" . | int }}
{{- if and $replicas (include "lockstep.hasUsers" .) (not $auth.peer.secureTransport) }}
{{- fail "readReplicas needs auth.peer.secureTransport: with users, no replica joins without a peer certificate" }}
{{- end }}
{{- if and .Values.exportToEtcd (or $replicas (include "lockstep.installedReadCount" . | int)) }}
{{- fail "etcd has no replicas: set readReplicas.replicaCount=0 in an upgrade before the one with exportToEtcd" }}
{{- end }}

{{- if and .Values.startFromArchive.enabled (not $archive.url) }}
{{- fail "startFromArchive.enabled needs archive.url" }}
{{- end }}
{{- $isRead := or $archive.drill.enabled .Values.startFromArchive.enabled }}
{{- if and $archive.url $archive.recipients $isRead (not $archive.identitySecret) }}
{{- fail "the drill and startFromArchive need the private key: set archive.identitySecret, or switch them off" }}
{{- end }}

{{- if $archive.url }}
{{- if lt (include "lockstep.milliseconds" $archive.interval | int64) 10 }}
{{- fail "archive.interval must be at least 10ms" }}
{{- end }}
{{- if regexMatch "^(file://)?/var/lib/lockstep/data(/|$)" $archive.url }}
{{- fail "archive.url lies within the data directory, and would be lost with it" }}
{{- end }}
{{- end }}

{{- $snapshot := .Values.startFromSnapshot | default dict }}
{{- if $snapshot.enabled }}
{{- $file := $snapshot.snapshotFilename | default "" }}
{{- if not (and $file (or $snapshot.existingClaim (isAbs $file))) }}
{{- fail "startFromSnapshot needs snapshotFilename: a file in existingClaim, or an absolute path" }}
{{- end }}
{{- if .Values.startFromArchive.enabled }}
{{- fail "startFromSnapshot and startFromArchive exclude each other" }}
{{- end }}
{{- end }}

{{- if and (or .Values.adoptEtcdData .Values.exportToEtcd) (not .Values.persistence.enabled) }}
{{- fail "adoptEtcdData and exportToEtcd need persistence.enabled" }}
{{- end }}
{{- if and .Values.adoptEtcdData (gt (include "lockstep.uncutName" . | len) 46) }}
{{- fail "adoptEtcdData cannot find the claims of a name with more than 46 characters: use startFromSnapshot" }}
{{- end }}
{{- if not (has (int .Values.service.ports.client) (list 2379 (include "lockstep.servicePort" . | int))) }}
{{- fail "service.port and service.ports.client differ: make them equal" }}
{{- end }}
{{- $metrics := .Values.metrics }}
{{- if and $metrics.prometheusRule.onlyOwn (not $metrics.podMonitor.enabled) }}
{{- fail "metrics.prometheusRule.onlyOwn needs metrics.podMonitor.enabled" }}
{{- end }}

{{- /* All pods get the same variables. With these, each would take another's place or start a cluster of its own. */}}
{{- $identity := include "lockstep.memberEnv" . | fromYamlArray }}
{{- range $extra := .Values.extraEnvVars }}
{{- range $identity }}
{{- if eq .name $extra.name }}
{{- fail (printf "extraEnvVars cannot have %s: the chart sets it for each member" .name) }}
{{- end }}
{{- end }}
{{- $isRolledOut := ne (($.Values.updateStrategy).type | toString) "OnDelete" }}
{{- if and (eq .name "ETCD_FORCE_NEW_CLUSTER") (gt (int $.Values.replicaCount) 1) $isRolledOut }}
{{- $advice := "keep replicaCount, set updateStrategy.type=OnDelete, and delete only the pod with the newest data" }}
{{- fail (print "ETCD_FORCE_NEW_CLUSTER would split the cluster: use `lockstepctl cluster recover`. Or " $advice) }}
{{- end }}
{{- if and (eq .name "ETCD_FORCE_NEW_CLUSTER") ($.Values.readReplicas).forceNewCluster }}
{{- fail "ETCD_FORCE_NEW_CLUSTER and readReplicas.forceNewCluster would make two clusters: set one of them" }}
{{- end }}
{{- if and (eq .name "ETCD_AUTO_REJOIN") (ne (toString .value) "true") $snapshot.enabled }}
{{- fail "startFromSnapshot needs ETCD_AUTO_REJOIN: without it, the other members start an empty cluster" }}
{{- end }}
{{- end }}
