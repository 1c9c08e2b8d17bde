apiVersion: v1
kind: Service
metadata: # for clients: any member that is ready
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "lockstep.selector" . | nindent 4 }}
  ports:
    - {name: client, port: {{ include "lockstep.servicePort" . }}, targetPort: client}
{{- if include "lockstep.readCount" . }}
{{- $service := .Values.readReplicas.service | default dict }}
---
apiVersion: v1
kind: Service
metadata: # for clients: any replica that is ready
  {{- include "lockstep.metadata" (list . "-read") | nindent 2 }}
  annotations: {{ $service.annotations | default dict | toJson }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  selector: {{- include "lockstep.readSelector" . | nindent 4 }}
  ports:
    - {name: client, port: {{ include "lockstep.servicePort" . }}, targetPort: client}
{{- end }}
---
apiVersion: v1
kind: Service
metadata: # a name for each pod
  {{- include "lockstep.metadata" (list . "-headless") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members must find each other before they are ready
  {{- /* Replicas share this domain, which the peers' certificate covers. A service cannot select two components, and
  a new label would restart the members, so the pods of running jobs are then listed, too, without ports. */}}
  {{- if include "lockstep.readCount" . | int }}
  selector: {{- include "lockstep.releaseSelector" . | nindent 4 }}
  {{- else }}
  selector: {{- include "lockstep.selector" . | nindent 4 }}
  {{- end }}
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "lockstep.metadata" (list . "") | nindent 2 }}
spec:
  podSelector: {{- include "lockstep.servers" . | nindent 4 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}, {port: 2380}]
      from:
        - podSelector: {{- include "lockstep.servers" . | nindent 12 }}
    - ports: [{port: 2379}]
      {{- if not .Values.networkPolicy.allowExternal }}
      from:
        - podSelector:
            matchLabels:
              {{ include "lockstep.fullname" . }}-client: "true"
      {{- end }}
    - ports: [{port: 2381}] # metrics and probes
    {{- include "lockstep.items" .Values.networkPolicy.extraIngress | nindent 4 }}
{{- end }}
