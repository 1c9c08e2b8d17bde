{{- /* Refuses values that do not fit what is installed. Without a cluster to look at, nothing is found. */}}

{{- /* Under another name, Helm would delete the cluster and start an empty one. Kubernetes refuses other claims, but
only after the hooks have removed members. */}}
{{- $name := include "lockstep.fullname" . }}
{{- range lookup "apps/v1" "StatefulSet" .Release.Namespace "" | dig "items" list }}
{{- $noted := .metadata.annotations | default dict }}
{{- $isOfRelease := eq (get $noted "meta.helm.sh/release-name") $.Release.Name }}
{{- if and $isOfRelease (eq (get $noted "lockstep/chart-path") $.Template.BasePath) }}
{{- if ne .metadata.name $name }}
{{- $advice := "keep nameOverride and fullnameOverride as they were" }}
{{- fail (printf "the cluster is called %s, and %s would be an empty one: %s" .metadata.name $name $advice) }}
{{- end }}
{{- if ne (get $noted "lockstep/persistence") (include "lockstep.persistence" $) }}
{{- fail (printf "persistence cannot change in an upgrade: keep it as %s" (get $noted "lockstep/persistence")) }}
{{- end }}
{{- end }}
{{- end }}

{{- $installed := include "lockstep.installedCluster" . | splitList "," | first }}
{{- $wanted := include "lockstep.initialCluster" . | splitList "," | first }}
{{- /* A takeover with the wrong peer URLs converts nothing, and can be corrected. */}}
{{- $ready := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "status" "readyReplicas" 0 }}
{{- if and $installed (ne $installed $wanted) (or $ready (not (include "lockstep.adopts" .))) }}
{{- $advice := "keep auth.peer.secureTransport and clusterDomain as they were" }}
{{- fail (printf "the cluster has stored the member %s, which cannot become %s: %s" $installed $wanted $advice) }}
{{- end }}

{{- /* Kubernetes refuses another selector, but only after Helm has taken the services from the running etcd. */}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne (dig "spec" "selector" "matchLabels" "app.kubernetes.io/component" "" .) "member" }}
{{- fail (printf "the StatefulSet %s is another chart's: see 'Switch from Bitnami' in docs/operating/helm.md" $name) }}
{{- end }}
{{- end }}

{{- if include "lockstep.adopts" . }}
{{- $rbac := .Values.auth.rbac }}
{{- $secret := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $noted := dig "metadata" "annotations" dict $secret }}
{{- $isOfRelease := eq (get $noted "meta.helm.sh/release-name") .Release.Name }}
{{- $isKept := or (get $noted "helm.sh/resource-policy") (and (include "lockstep.hasUsers" .) (not $rbac.existingSecret)) }}
{{- $isReplaced := and $rbac.existingSecret (ne $rbac.existingSecret $name) }}
{{- if and $isOfRelease (dig "data" "etcd-root-password" "" $secret) (not $isKept) (not $isReplaced) }}
{{- fail (printf "Helm would delete the root password in the secret %s: set only auth.rbac.create=true" $name) }}
{{- end }}
{{- end }}

{{- /* An empty cluster must not take the place of data. */}}
{{- $restores := or .Values.startFromArchive.enabled (.Values.startFromSnapshot).enabled }}
{{- if and .Values.persistence.enabled (include "lockstep.seesCluster" .) (not $restores) }}
{{- $claims := list }}
{{- range until 9 }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .) }}
{{- if and $claim (not ($claim.metadata).deletionTimestamp) }}
{{- $claims = append $claims . }}
{{- end }}
{{- end }}
{{- if and .Values.adoptEtcdData (not $claims) }}
{{- fail (printf "adoptEtcdData finds no claim data-%s-0: set fullnameOverride to the old StatefulSet's name" $name) }}
{{- end }}
{{- $copy := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-read-0" $name) }}
{{- if and $copy (not $claims) (not ($copy.metadata).deletionTimestamp) }}
{{- $advice := "start from a backup, such as a snapshot of that replica, or delete the replicas' claims" }}
{{- fail (printf "an empty cluster would start beside the claim data-%s-read-0: %s" $name $advice) }}
{{- end }}
{{- if and $claims (ge (first $claims | int) (int .Values.replicaCount)) }}
{{- $advice := "use the former replicaCount and recover the cluster, or delete that claim to begin anew" }}
{{- fail (printf "an empty cluster would start beside the claim data-%s-%d: %s" $name (first $claims) $advice) }}
{{- end }}
{{- end }}
