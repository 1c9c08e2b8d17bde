{{- $labels := "{~/name: etcd, ~/instance: lockstep, ~/component: etcd}" | replace "~" "app.kubernetes.io" }}
{{- $domain := printf "lockstep-headless.%s.svc.cluster.local" .Release.Namespace }}
apiVersion: v1
kind: Secret
metadata: {name: lockstep}
data: {etcd-root-password: {{ b64enc .Values.password }}}
{{- range list "lockstep" "lockstep-headless" }}
---
apiVersion: v1
kind: Service
metadata: {name: {{ . }}}
spec:
  {{- if ne . "lockstep" }}
  clusterIP: None
  publishNotReadyAddresses: true
  {{- end }}
  selector: {{ $labels }}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: lockstep}
spec: {minAvailable: 51%, selector: {matchLabels: {{ $labels }}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: lockstep}
spec:
  serviceName: lockstep-headless
  replicas: 3
  podManagementPolicy: Parallel
  selector: {matchLabels: {{ $labels }}}
  template:
    metadata: {labels: {{ $labels }}}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, runAsUser: 1001, fsGroup: 1001, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: etcd
          image: {{ .Values.image }}
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env: [{name: ETCD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]
          command:
            - etcd
            - --data-dir=/bitnami/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --advertise-client-urls=http://$(ETCD_NAME).{{ $domain }}:2379
            - --initial-advertise-peer-urls=http://$(ETCD_NAME).{{ $domain }}:2380
            - --initial-cluster-token=etcd-cluster-k8s
            - --initial-cluster=
              {{- range until 3 }}{{ if . }},{{ end }}lockstep-{{ . }}=http://lockstep-{{ . }}.{{ $domain }}:2380
              {{- end }}
          ports: [{name: client, containerPort: 2379}]
          readinessProbe: {httpGet: {path: /health, port: client}, periodSeconds: 2, timeoutSeconds: 5}
          volumeMounts: [{name: data, mountPath: /bitnami/etcd}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
