{{- /*
The job that makes the cluster smaller: it removes the surplus members, so that the rest keeps its quorum. Their claims
stay. New members need no job: they add themselves, and put the files of a removed member aside.

An upgrade has the job only if it needs it, so that it can repair a cluster that is down. A rollback runs the hooks that
were rendered for its target, when the later size was unknown, so it always has the job.

So has each rendering without a cluster. It may be the first one, so the job runs beside the change, and the pods that
the quorum needs delay their stop until then. The job cannot start once the ConfigMap has another size.
*/}}
{{- $name := include "lockstep.fullname" . }}
{{- $wanted := int .Values.replicaCount }}
{{- $listed := include "lockstep.installedCluster" . | splitList "," | compact | len }}
{{- $pods := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 }}
{{- $isBlind := include "lockstep.seesCluster" . | empty }}

{{- $events := $isBlind | ternary list (list "rollback") }}
{{- $endsReplicas := lt (include "lockstep.readCount" . | int) (include "lockstep.installedReadCount" . | int) }}
{{- if or $isBlind $endsReplicas (lt $wanted (max $listed $pods)) }}
{{- $events = append $events "upgrade" }}
{{- end }}
{{- if or .Values.exportToEtcd (not (.Values.preUpgradeJob | default dict | dig "enabled" true)) }}
{{- $events = list }}
{{- end }}

{{- range $event := $events }}
{{- $template := include "lockstep.scalingPod" (list $ $isBlind) }}
{{- /* `kubectl apply` cannot change a job. */}}
{{- $suffix := $isBlind | ternary (sha256sum $template | trunc 8 | print "-retain-") (print "-pre-" $event) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "lockstep.metadata" (list $ $suffix) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-{{ $event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- if $isBlind }}
    argocd.argoproj.io/hook: Sync
    {{- end }}
spec:
  {{- if $isBlind }}
  backoffLimit: 6
  activeDeadlineSeconds: 900
  ttlSecondsAfterFinished: 30 # a later rendering of this size must run it again
  {{- else }}
  backoffLimit: 2
  activeDeadlineSeconds: 240 # within Helm's default timeout: a late job would remove members of a failed upgrade
  {{- end }}
  template: {{- $template | nindent 4 }}
{{- end }}

{{- /* Takes the context, and whether it is rendered without a cluster. */}}
{{- define "lockstep.scalingPod" }}
{{- $ := first . }}
{{- $name := include "lockstep.fullname" $ }}
{{- $wanted := int $.Values.replicaCount }}
{{- include "lockstep.pod" (list $ "scaling") }}
  containers:
    - name: retain
      {{- include "lockstep.container" $ | nindent 6 }}
      command: [lockstepctl, member, retain, --yes]
      args:
        {{- range until $wanted }}
        - {{ include "lockstep.peerUrl" (list $ (printf "%s-%d" $name .)) }}
        {{- end }}
        {{- /* Replicas of another site stay. */}}
        - --replica-domain={{ include "lockstep.domain" $ }}
        {{- range until (include "lockstep.readCount" $ | int) }}
        - --keep-replicas={{ include "lockstep.peerUrl" (list $ (printf "%s-read-%d" $name .)) }}
        {{- end }}
      env: {{- include "lockstep.clientEnv" (list $ $wanted) | nindent 8 }}
      resources:
        requests: {cpu: 10m, memory: 64Mi}
        limits: {cpu: 500m, memory: 256Mi}
      volumeMounts:
        {{- include "lockstep.clientMount" $ | nindent 8 }}
        {{- if last . }}
        - {name: size, mountPath: /etc/lockstep/size, readOnly: true}
        {{- end }}
  volumes:
    {{- include "lockstep.tlsVolume" (list $ "client") | nindent 4 }}
    {{- if last . }}
    - name: size
      configMap: {name: {{ quote $name }}, items: [{key: {{ include "lockstep.sizeKey" $ }}, path: is-wanted}]}
    {{- end }}
{{- end }}
