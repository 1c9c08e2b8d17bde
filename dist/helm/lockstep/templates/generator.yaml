{{- /*
A rendering without a cluster cannot look up the secrets that it has generated before. So it has none of them, and this
job creates those that are missing. The members' pods wait for them.

The job also keeps pruning tools off the secrets, which the renderings of 0.4.0 had. Argo CD runs it a wave before it
prunes. It is no hook of Helm's, so --no-hooks leaves it in.
*/}}
{{- $name := include "lockstep.fullname" . }}
{{- $auth := .Values.auth }}
{{- $secrets := list }}
{{- if and $auth.peer.secureTransport (not $auth.peer.existingSecret) (not $auth.peer.issuerRef) }}
{{- /* A takeover stops the cluster, and then fails on this default unless etcd had peer TLS. */}}
{{- if and (include "lockstep.adopts" .) (not (include "lockstep.seesCluster" .)) }}
{{- $advice := "set auth.peer.secureTransport=false if they are http, and auth.peer.existingSecret if they are https" }}
{{- fail (print "adopted members keep their peer URLs: " $advice) }}
{{- end }}
{{- $pods := print "*." (include "lockstep.domain" .) }}
{{- $secrets = append $secrets (dict "name" (print $name "-peer-tls") "host" $pods "scratch" "/tmp") }}
{{- end }}
{{- if and (include "lockstep.hasUsers" .) (not $auth.rbac.existingSecret) (not $auth.rbac.rootPassword) }}
{{- $secrets = append $secrets (dict "name" $name "key" (include "lockstep.passwordKey" .)) }}
{{- end }}

{{- if and $secrets (not (include "lockstep.seesCluster" .)) }}
{{- $metadata := include "lockstep.metadata" (list . "-secrets") }}
{{- $wave := `argocd.argoproj.io/sync-wave: "-1"` }}
{{- $template := include "lockstep.generatorPod" (list . $secrets) }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
  annotations: { {{- $wave -}} }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
  annotations: { {{- $wave -}} }
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]} # Kubernetes cannot limit this verb to names
  {{- range $secrets }}
  - {apiGroups: [""], resources: [secrets], verbs: [patch], resourceNames: [{{ quote .name }}]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
  annotations: { {{- $wave -}} }
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-secrets}
subjects: [{kind: ServiceAccount, name: {{ $name }}-secrets, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: batch/v1
kind: Job
metadata: # `kubectl apply` cannot change a job
  {{- include "lockstep.metadata" (list . (sha256sum $template | trunc 8 | print "-secrets-")) | nindent 2 }}
  annotations:
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
    {{ $wave }}
spec:
  activeDeadlineSeconds: 900
  ttlSecondsAfterFinished: 30 # the same rendering must be able to run it again
  template: {{- $template | nindent 4 }}
{{- end }}

{{- /* Takes the context and the secrets. */}}
{{- define "lockstep.generatorPod" }}
{{- $ := first . }}
{{- $annotations := dict
  "argocd.argoproj.io/sync-options" "Prune=false,Delete=false"
  "argocd.argoproj.io/compare-options" "IgnoreExtraneous"
  "kustomize.toolkit.fluxcd.io/prune" "disabled" }}
{{- $order := dict
  "host" "$(KUBERNETES_SERVICE_HOST)"
  "port" "$(KUBERNETES_SERVICE_PORT)"
  "account" "/var/run/secrets/kubernetes.io/serviceaccount"
  "labels" (include "lockstep.labels" $ | fromYaml)
  "annotations" $annotations
  "secrets" (last .) }}
{{- include "lockstep.pod" (list $ "secrets") }}
  containers:
    - name: secrets
      {{- include "lockstep.container" $ | nindent 6 }}
      command: [lockstepctl, __kubernetes-secrets]
      args: [{{ toJson $order | quote }}]
      resources:
        requests: {cpu: 10m, memory: 64Mi}
        limits: {cpu: 500m, memory: 256Mi}
      volumeMounts: [{name: tmp, mountPath: /tmp}]
  volumes: [{name: tmp, emptyDir: {medium: Memory}}] # the CA's key reaches no disk
{{- end }}
