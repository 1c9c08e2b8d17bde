{{/* The server's settings. None depends on replicaCount. A variable of extraEnvVars replaces the one here. */}}
{{- define "lockstep.serverEnv" -}}
{{- $values := .Values }}
{{- $env := dict
  "ETCD_LISTEN_CLIENT_URLS" (printf "%s://0.0.0.0:2379" (include "lockstep.clientScheme" .))
  "ETCD_ADVERTISE_CLIENT_URLS" (include "lockstep.clientUrl" (list . "$(ETCD_NAME)"))
  "ETCD_LISTEN_PEER_URLS" (printf "%s://0.0.0.0:2380" (include "lockstep.peerScheme" .))
  "ETCD_LISTEN_METRICS_URLS" "http://0.0.0.0:2381"
  "ETCD_AUTO_REJOIN" true
  "ETCD_AUTO_DEFRAG" $values.autoDefrag
  "ETCD_AUTO_COMPACTION_MODE" $values.autoCompactionMode
  "ETCD_AUTO_COMPACTION_RETENTION" ($values.autoCompactionRetention | toJson | trimAll "\"")
  "ETCD_LOG_LEVEL" $values.logLevel }}

{{- /* A peer's certificate must be valid for the pods of this release. That replaces the check of the peer's address,
which fails while reverse DNS does not know a new pod. */}}
{{- if $values.auth.peer.secureTransport }}
{{- $env = merge $env (dict
  "ETCD_PEER_CERT_FILE" "/etc/lockstep/peer/tls.crt"
  "ETCD_PEER_KEY_FILE" "/etc/lockstep/peer/tls.key"
  "ETCD_PEER_TRUSTED_CA_FILE" "/etc/lockstep/peer/ca.crt"
  "ETCD_PEER_CLIENT_CERT_AUTH" true
  "ETCD_PEER_CERT_ALLOWED_HOSTNAME" (printf "peer.%s" (include "lockstep.domain" .))
  "ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION" true) }}
{{- end }}

{{- if $values.auth.client.secureTransport }}
{{- $env = merge $env (dict
  "ETCD_CERT_FILE" "/etc/lockstep/client/tls.crt"
  "ETCD_KEY_FILE" "/etc/lockstep/client/tls.key") }}
{{- end }}
{{- if $values.auth.client.enableAuthentication }}
{{- $env = merge $env (dict
  "ETCD_TRUSTED_CA_FILE" "/etc/lockstep/client/ca.crt"
  "ETCD_CLIENT_CERT_AUTH" true) }}
{{- end }}

{{- if $values.archive.url }}
{{- $env = merge $env (dict
  "ETCD_ARCHIVE_URL" $values.archive.url
  "ETCD_ARCHIVE_INTERVAL" $values.archive.interval
  "ETCD_ARCHIVE_RETENTION" $values.archive.retention
  "ETCD_ARCHIVE_INSTANCE_CREDENTIALS" $values.archive.instanceCredentials) }}
{{- with $values.archive.recipients }}
{{- $env = set $env "ETCD_ARCHIVE_RECIPIENT" (join "," .) }}
{{- end }}
{{- end }}

{{- range $values.extraEnvVars }}
{{- $env = unset $env .name }}
{{- end }}
{{- range $name, $value := $env }}
- {name: {{ $name }}, value: {{ quote $value }}}
{{- end }}
{{- end }}
