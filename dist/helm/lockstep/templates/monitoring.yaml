{{- $metrics := .Values.metrics }}
{{- if $metrics.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
    {{- include "lockstep.items" $metrics.podMonitor.additionalLabels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "lockstep.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ $metrics.podMonitor.interval }}
      relabelings: # the alerts need a job for each cluster whose name begins with lockstep, and stable instances
        - action: replace
          targetLabel: job
          replacement: lockstep/{{ .Release.Namespace }}/{{ include "lockstep.fullname" . }}
        - action: replace
          targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
{{- end }}
{{- if $metrics.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
    {{- include "lockstep.items" $metrics.prometheusRule.additionalLabels | nindent 4 }}
spec:
  {{- .Files.Get "files/alerts.yaml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
