{{/*
APISIX's chart finds the root password's secret by this template of Bitnami's library. All charts of a release share one
set of templates, in which the least nested file wins. This one is nested so deeply that it displaces no other chart's.
*/}}
{{- define "common.names.fullname" -}}
{{ include "lockstep.fullname" . }}
{{- end }}
