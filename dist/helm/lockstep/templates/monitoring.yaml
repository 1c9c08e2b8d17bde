{{- $metrics := .Values.metrics }}
{{- $job := printf "lockstep/%s/%s" .Release.Namespace (include "lockstep.fullname" .) }}
{{- $voters := printf `job="%s",role!="replica"` $job }}
{{- if $metrics.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
    {{- include "lockstep.items" $metrics.podMonitor.additionalLabels | nindent 4 }}
spec:
  selector: {{- include "lockstep.servers" . | nindent 4 }}
  podMetricsEndpoints:
    - port: metrics
      interval: {{ $metrics.podMonitor.interval }}
      relabelings: # the alerts need a job for each cluster whose name begins with lockstep, and stable instances
        - action: replace
          targetLabel: job
          replacement: {{ $job }}
        - action: replace
          targetLabel: instance
          sourceLabels: [__meta_kubernetes_pod_name]
        - action: replace # a replica that is down cannot report its role
          targetLabel: role
          sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_component]
          regex: (replica)
{{- end }}
{{- if $metrics.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
    {{- include "lockstep.items" $metrics.prometheusRule.additionalLabels | nindent 4 }}
spec:
  groups:
    {{- if not $metrics.prometheusRule.onlyOwn }}
    {{- /* A copy of dist/monitoring/alerts.yaml: a link would not survive a copy of the chart. */}}
    {{- (.Files.Get "files/alerts.yaml" | fromYaml).groups | toYaml | nindent 4 }}
    {{- end }}
    {{- if $metrics.podMonitor.enabled }}
    - name: {{ $job }}
      rules:
        - alert: QuorumLost
          expr: absent(up{ {{- $voters -}} })
          for: 3m
          labels: {severity: critical}
          annotations:
            summary: No member is left
            description: Prometheus has no target of {{ $job }}. Check for pods that are Pending.
            runbook: docs/operating/alerts.md#quorumlost
        - alert: ReplicasMissing
          expr: (sum(etcd_server_has_leader{ {{- $voters -}} }) or vector(0)) < {{ int .Values.replicaCount }}
          for: 10m
          labels: {severity: warning, job: {{ $job }}}
          annotations:
            summary: Fewer members serve than replicaCount asks for
            description: >-
              Only {{ "{{ $value }}" }} of the {{ int .Values.replicaCount }} members of {{ $job }} report a leader.
              Check for pods that are Pending or not ready.
            runbook: docs/operating/alerts.md#membermissing
    {{- end }}
{{- end }}
