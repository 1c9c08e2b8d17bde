{{- /*
Refuses values that would have no effect. A parent chart keeps keys of its own in this chart's section, so unknown keys
are refused only without a parent. The lists include the keys of APISIX and Milvus.
*/}}
{{- define "lockstep.knownKeys" }}
"": [global, enabled, replicaCount, image, nameOverride, fullnameOverride, clusterDomain, initialClusterToken, logLevel,
  autoCompactionMode, autoCompactionRetention, autoDefrag, auth, archive, startFromArchive, startFromSnapshot,
  adoptEtcdData, exportToEtcd, preUpgradeJob, terminationGracePeriodSeconds, minReadySeconds, updateStrategy,
  startupProbe, customStartupProbe, livenessProbe, customLivenessProbe, readinessProbe, customReadinessProbe,
  initContainers, sidecars, runtimeClassName, schedulerName, extraEnvVarsCM, extraEnvVarsSecret, hostAliases, metrics,
  networkPolicy, service, persistence, pdb, serviceAccount, resources, podAntiAffinityPreset, affinity,
  topologySpreadConstraints, nodeSelector, tolerations, priorityClassName, commonLabels, podLabels, podAnnotations,
  podSecurityContext, containerSecurityContext, extraEnvVars, extraVolumes, extraVolumeMounts, readReplicas, name,
  prefix, timeout]
"image.": [registry, repository, tag, digest, pullPolicy, pullSecrets]
"auth.": [peer, client, rbac, tls, token]
"auth.peer.": [secureTransport, existingSecret, issuerRef, certFilename, certKeyFilename, caFilename]
"auth.client.": [secureTransport, enableAuthentication, existingSecret, issuerRef, extraDnsNames, certFilename,
  certKeyFilename, caFilename]
"auth.rbac.": [create, rootPassword, existingSecret, existingSecretPasswordKey, enabled, allowNoneAuthentication]
"preUpgradeJob.": [enabled]
"metrics.": [podMonitor, prometheusRule]
"metrics.podMonitor.": [enabled, interval, additionalLabels]
"metrics.prometheusRule.": [enabled, onlyOwn, additionalLabels]
"networkPolicy.": [enabled, allowExternal, extraIngress]
"service.": [type, annotations, port, ports, peerPort]
"service.ports.": [client]
"persistence.": [enabled, storageClass, accessModes, size, accessMode]
"pdb.": [create, maxUnavailable, minAvailable]
"serviceAccount.": [create, name, annotations]
{{- end }}

{{- /* The value at a dotted path, as {"is": VALUE}. Takes the context and the path. */}}
{{- define "lockstep.valueAt" }}
{{- $value := (first .).Values }}
{{- range splitList "." (last .) | compact }}
{{- $value = get (kindIs "map" $value | ternary $value dict) . }}
{{- end }}
{{- dict "is" $value | toJson }}
{{- end }}

{{- /* Values of Bitnami's chart on which data, access or placement depend, and what takes their place. */}}
{{- define "lockstep.lackingKeys" }}
disasterRecovery.enabled: use archive.url
configuration: use extraEnvVars
existingConfigmap: use extraEnvVars
command: the image has no shell
args: use extraEnvVars
lifecycleHooks: a member delays its own stop for the quorum
diagnosticMode.enabled: the image has no shell
namespaceOverride: use Helm's --namespace
extraDeploy: put these objects into a parent chart
extraVolumeClaimTemplates: use extraVolumes
nodeAffinityPreset.type: use affinity
podAffinityPreset: use affinity
persistence.selector: create the claims beforehand
persistentVolumeClaimRetentionPolicy.enabled: the chart deletes no claim
volumePermissions.enabled: use podSecurityContext.fsGroup or initContainers
auth.peer.useAutoTLS: without it, the chart generates a certificate
auth.client.useAutoTLS: use auth.client.existingSecret or auth.client.issuerRef
auth.token.privateKey.existingSecret: use extraVolumes, and ETCD_AUTH_TOKEN in extraEnvVars
service.loadBalancerSourceRanges: use a Service of your own
service.nodePorts.client: use a Service of your own
networkPolicy.ingressNSMatchLabels: use networkPolicy.extraIngress
networkPolicy.extraEgress: use a NetworkPolicy of your own
metrics.prometheusRule.rules: use a PrometheusRule of your own
{{- end }}

{{- range $path, $advice := include "lockstep.lackingKeys" . | fromYaml }}
{{- if (include "lockstep.valueAt" (list $ $path) | fromJson).is }}
{{- fail (printf "this chart lacks Bitnami's value %s: %s" $path $advice) }}
{{- end }}
{{- end }}
{{- if and (.Values.auth.token).enabled (ne ((.Values.auth.token).type | toString) "simple") }}
{{- fail "this chart makes no key for auth.token: use extraVolumes, and ETCD_AUTH_TOKEN in extraEnvVars" }}
{{- end }}
{{- range $port, $number := dict "client" 2379 "peer" 2380 }}
{{- if ne (get ($.Values.containerPorts | default dict) $port | default $number | int) $number }}
{{- fail (printf "containerPorts.%s must be %d" $port $number) }}
{{- end }}
{{- end }}

{{- if not (contains "/charts/" .Template.BasePath) }}
{{- range $path, $known := include "lockstep.knownKeys" . | fromYaml }}
{{- range (include "lockstep.valueAt" (list $ $path) | fromJson).is | default dict | keys }}
{{- if not (has . $known) }}
{{- fail (printf "there is no value %s%s: see values.yaml" $path .) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
