{{/* Names, labels and URLs. */}}

{{- define "lockstep.name" -}}
{{ .Values.nameOverride | default .Chart.Name }}
{{- end }}

{{/* At most 46 characters: the name of a CronJob may have 52, and that of the drill adds 6. */}}
{{- define "lockstep.fullname" -}}
{{ include "lockstep.uncutName" . | trunc 46 | trimSuffix "-" }}
{{- end }}

{{- define "lockstep.uncutName" -}}
{{- $name := include "lockstep.name" . }}
{{- $joined := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) }}
{{- .Values.fullnameOverride | default $joined }}
{{- end }}

{{- define "lockstep.releaseSelector" -}}
app.kubernetes.io/name: {{ include "lockstep.name" . | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Selects the members, and neither replicas nor the pods of jobs. */}}
{{- define "lockstep.selector" -}}
{{ include "lockstep.releaseSelector" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "lockstep.labels" -}}
{{- $own := dict
  "app.kubernetes.io/name" (include "lockstep.name" .)
  "app.kubernetes.io/instance" .Release.Name
  "app.kubernetes.io/managed-by" .Release.Service
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_") }}
{{- merge $own (.Values.commonLabels | default dict) | toYaml }}
{{- end }}

{{/* The metadata of an object. Takes the context and the suffix of its name. Further labels may follow. */}}
{{- define "lockstep.metadata" -}}
{{- $ := first . -}}
name: {{ print (include "lockstep.fullname" $) (last .) | quote }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "lockstep.labels" $ | nindent 2 }}
{{- end }}

{{- define "lockstep.serviceAccount" -}}
{{- $account := .Values.serviceAccount }}
{{- $account.name | default ($account.create | ternary (include "lockstep.fullname" .) "default") }}
{{- end }}

{{- define "lockstep.token" -}}
{{ .Values.initialClusterToken | default (printf "%s-%s" .Release.Namespace (include "lockstep.fullname" .)) }}
{{- end }}

{{/* The settings of the claims, as the StatefulSet notes them for the checks of an upgrade. */}}
{{- define "lockstep.persistence" -}}
{{- $own := pick .Values.persistence "enabled" "storageClass" "accessModes" "size" }}
{{- $own.enabled | ternary $own (dict "enabled" false) | toJson }}
{{- end }}

{{/* An installed StatefulSet keeps its class, because Kubernetes refuses a change. */}}
{{- define "lockstep.storageClass" -}}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "lockstep.fullname" .) }}
{{- with dig "spec" "volumeClaimTemplates" list $installed | first }}
{{- if hasKey .spec "storageClassName" }}{{ .spec.storageClassName | default "-" }}{{ end }}
{{- else }}
{{- $global := .Values.global | default dict }}
{{- coalesce $global.storageClass .Values.persistence.storageClass $global.defaultStorageClass | default "" }}
{{- end }}
{{- end }}

{{/* Empty under `helm template` and Argo CD. A cluster answers with a list, even if that has no items. */}}
{{- define "lockstep.seesCluster" -}}
{{ if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{- define "lockstep.adopts" -}}
{{- if .Values.adoptEtcdData }}true{{ end }}
{{- range .Values.extraEnvVars }}
{{- if and (eq .name "ETCD_ADOPT_ETCD_DATA") (eq (toString .value) "true") }}true{{ end }}
{{- end }}
{{- end }}

{{/* Without auth.rbac.create, a new release gets users unless its clients need certificates. Others stay as they are. */}}
{{- define "lockstep.hasUsers" -}}
{{- $name := include "lockstep.fullname" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if kindIs "bool" .Values.auth.rbac.create }}
{{- if .Values.auth.rbac.create }}true{{ end }}
{{- else if $installed }}
{{- if contains "--root-password-file" (toJson $installed.spec.template) }}true{{ end }}
{{- else if lookup "v1" "Secret" .Release.Namespace $name }}true
{{- else if and .Release.IsInstall (not .Values.auth.client.enableAuthentication) }}true
{{- end }}
{{- end }}

{{/* Parent charts connect to service.port. */}}
{{- define "lockstep.servicePort" -}}
{{ .Values.service.port | default .Values.service.ports.client | int }}
{{- end }}

{{- define "lockstep.serviceHost" -}}
{{ include "lockstep.fullname" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The domain in which each pod has its name. */}}
{{- define "lockstep.domain" -}}
{{ include "lockstep.fullname" . }}-headless.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "lockstep.clientScheme" -}}
{{ .Values.auth.client.secureTransport | ternary "https" "http" }}
{{- end }}

{{- define "lockstep.peerScheme" -}}
{{ .Values.auth.peer.secureTransport | ternary "https" "http" }}
{{- end }}

{{/* Both take the context and the name of a pod. */}}
{{- define "lockstep.clientUrl" -}}
{{ include "lockstep.clientScheme" (first .) }}://{{ last . }}.{{ include "lockstep.domain" (first .) }}:2379
{{- end }}

{{- define "lockstep.peerUrl" -}}
{{ include "lockstep.peerScheme" (first .) }}://{{ last . }}.{{ include "lockstep.domain" (first .) }}:2380
{{- end }}

{{/* The client URLs of the first members. Takes the context and their number. */}}
{{- define "lockstep.endpoints" -}}
{{- $ := first . }}
{{- range $ordinal := until (int (last .)) }}
{{- $pod := printf "%s-%d" (include "lockstep.fullname" $) $ordinal }}
{{- if $ordinal }},{{ end }}{{ include "lockstep.clientUrl" (list $ $pod) }}
{{- end }}
{{- end }}

{{- define "lockstep.initialCluster" -}}
{{- range $ordinal := until (int .Values.replicaCount) }}
{{- $pod := printf "%s-%d" (include "lockstep.fullname" $) $ordinal }}
{{- if $ordinal }},{{ end }}{{ $pod }}={{ include "lockstep.peerUrl" (list $ $pod) }}
{{- end }}
{{- end }}

{{/* The same of the installed release. Empty at the installation, and under `helm template`. */}}
{{- define "lockstep.installedCluster" -}}
{{ lookup "v1" "ConfigMap" .Release.Namespace (include "lockstep.fullname" .) | dig "data" "initial-cluster" "" }}
{{- end }}

{{/* The key of the ConfigMap that a scaling job waits for. */}}
{{- define "lockstep.sizeKey" -}}
replicas-{{ int .Values.replicaCount }}{{ with include "lockstep.readCount" . }}-read-{{ . }}{{ end }}
{{- end }}
