{{- $name := include "lockstep.fullname" . }}
{{- $auth := .Values.auth }}
{{- $pods := printf "*.%s" (include "lockstep.domain" .) }}
{{- $isBlind := include "lockstep.seesCluster" . | empty }}{{/* then generator.yaml generates the secrets */}}

{{- if and $auth.peer.secureTransport (not $auth.peer.existingSecret) (not $auth.peer.issuerRef) (not $isBlind) }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace (print $name "-peer-tls")).data }}
{{- if not $data }}
{{- /* The CA's key is not kept, so it signs no other certificate. Nothing renews this one: it lasts 100 years. */}}
{{- $ca := genCA (print $name "-peer-ca") 36500 }}
{{- $peer := genSignedCert (print $name "-peer") nil (list $pods) 36500 $ca }}
{{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $peer.Cert) "tls.key" (b64enc $peer.Key) }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "lockstep.metadata" (list . "-peer-tls") | nindent 2 }}
type: kubernetes.io/tls
data: {{- toYaml $data | nindent 2 }}
{{- end }}

{{- if and (include "lockstep.hasUsers" .) (not $auth.rbac.existingSecret) }}
{{- $key := include "lockstep.passwordKey" . }}
{{- /* The password outlasts a change of its key, too: the cluster would not learn of a new one. */}}
{{- $data := lookup "v1" "Secret" .Release.Namespace $name | dig "data" dict }}
{{- $kept := get $data $key | default (eq (len $data) 1 | ternary (values $data | first) "") }}
{{- if not (or $kept $auth.rbac.rootPassword) }}
{{- $advice := "set auth.rbac.existingSecret or auth.rbac.rootPassword, or auth.rbac.create=false" }}
{{- if or .Values.adoptEtcdData (.Values.startFromSnapshot).enabled }}
{{- fail (printf "a user root in the existing data keeps its password, so none is generated: %s" $advice) }}
{{- end }}
{{- end }}
{{- if or $auth.rbac.rootPassword (not $isBlind) }}
---
apiVersion: v1
kind: Secret
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep # the volumes and the archive outlast the release, and have this password
data:
  {{ quote $key }}: {{ coalesce (b64enc $auth.rbac.rootPassword) $kept (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
{{- end }}

{{- range $port, $tls := pick $auth "peer" "client" }}
{{- if $tls.issuerRef }}
{{- $hosts := list $pods }}
{{- if eq $port "client" }}
{{- /* No wildcard: the peer port accepts each certificate of its CA that has one, and the CA may be the same. */}}
{{- $short := printf "%s.%s" $name $.Release.Namespace }}
{{- $hosts = list $name $short (print $short ".svc") (include "lockstep.serviceHost" $) "localhost" }}
{{- range until 9 }}
{{- $hosts = printf "%s-%d.%s" $name . (include "lockstep.domain" $) | append $hosts }}
{{- end }}
{{- with include "lockstep.readCount" $ }}
{{- $short = printf "%s-read.%s" $name $.Release.Namespace }}
{{- $long := printf "%s.svc.%s" $short $.Values.clusterDomain }}
{{- $hosts = concat $hosts (list (print $name "-read") $short (print $short ".svc") $long) }}
{{- range until (max 9 . | int) }}
{{- $hosts = printf "%s-read-%d.%s" $name . (include "lockstep.domain" $) | append $hosts }}
{{- end }}
{{- end }}
{{- $hosts = concat $hosts $tls.extraDnsNames }}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "lockstep.metadata" (list $ (print "-" $port)) | nindent 2 }}
spec:
  secretName: {{ $name }}-{{ $port }}-tls
  issuerRef: {{ toJson $tls.issuerRef }}
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames: {{- toYaml $hosts | nindent 4 }}
{{- end }}
{{- end }}
