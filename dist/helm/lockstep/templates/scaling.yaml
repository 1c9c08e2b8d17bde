{{- /*
The hooks that make the cluster smaller. New members need none: they add themselves.

A job removes the surplus members before their pods end, so that the rest keeps its quorum. A removed member stays out
as long as it has its directory, so its claim is deleted then. The StatefulSet's `whenScaled: Delete` would do that too,
but it would also delete all data at `kubectl scale --replicas=0`.

An upgrade has hooks only if it needs them, so that it can repair a cluster that is down. A rollback runs the hooks that
were rendered for its target, when the later size was unknown. So it always has the job, and deletes no claims: the next
upgrade that needs their names does that.
*/}}
{{- $name := include "lockstep.fullname" . }}
{{- $wanted := int .Values.replicaCount }}
{{- $listed := include "lockstep.installedCluster" . | splitList "," | compact | len }}
{{- $pods := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 }}
{{- $installed := max $listed $pods | int }}
{{- $kept := min $installed $wanted | int }}

{{- $claims := list }}
{{- if and .Release.IsUpgrade $installed }}
{{- range untilStep $kept (max $installed $wanted | int) 1 }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
{{- $isOurs := eq (dig "metadata" "labels" "app.kubernetes.io/instance" "" $claim) $.Release.Name }}
{{- if and $isOurs (not $claim.metadata.deletionTimestamp) }}
{{- $claims = append $claims $claim }}
{{- end }}
{{- end }}
{{- end }}

{{- $jobs := dict "rollback" $wanted }}
{{- if or $claims (lt $wanted $installed) }}
{{- $jobs = set $jobs "upgrade" $kept }}
{{- end }}

{{- range $event, $count := $jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "lockstep.metadata" (list $ (print "-pre-" $event)) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-{{ $event }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  activeDeadlineSeconds: 240 # within Helm's default timeout: a late job would remove members of a failed upgrade
  template:
    metadata:
      labels: {{- include "lockstep.jobLabels" (list $ "scaling") | nindent 8 }}
    spec:
      {{- include "lockstep.pod" $ | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: retain
          {{- include "lockstep.container" $ | nindent 10 }}
          command: [lockstepctl, member, retain, --yes]
          args:
            {{- range until $count }}
            - {{ include "lockstep.peerUrl" (list $ (printf "%s-%d" $name .)) }}
            {{- end }}
          env: {{- include "lockstep.clientEnv" (list $ $count) | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {cpu: 500m, memory: 256Mi}
          volumeMounts: {{- include "lockstep.clientMount" $ | nindent 12 }}
      volumes: {{- include "lockstep.tlsVolume" (list $ "client") | nindent 8 }}
{{- end }}

{{- /*
Each claim becomes a hook, which Helm deletes when it has succeeded. A server-side apply takes the claim as it is.
Otherwise Helm must delete it first, and creates a copy that cannot bind, since its volume was another claim's.
*/}}
{{- $policy := "before-hook-creation,hook-succeeded" }}
{{- range lookup "v1" "ConfigMap" .Release.Namespace $name | dig "metadata" "managedFields" list }}
{{- if and (eq .operation "Apply") (not (hasPrefix "v3." $.Capabilities.HelmVersion.Version)) }}
{{- $policy = "hook-succeeded" }}
{{- end }}
{{- end }}
{{- range $claims }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .metadata.name }}
  namespace: {{ quote $.Release.Namespace }}
  annotations:
    helm.sh/hook: {{ lt $wanted $installed | ternary "post-upgrade" "pre-upgrade" }}
    helm.sh/hook-weight: "1" # after the job, which has made sure that the claim is no member's
    helm.sh/hook-delete-policy: {{ $policy }}
spec: {{ toJson .spec }}
{{- end }}
