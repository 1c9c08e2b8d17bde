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
---
apiVersion: v1
kind: Service
metadata: # a name for each pod
  {{- include "lockstep.metadata" (list . "-headless") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members must find each other before they are ready
  selector: {{- include "lockstep.selector" . | nindent 4 }}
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
  podSelector:
    matchLabels: {{- include "lockstep.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2379}, {port: 2380}]
      from:
        - podSelector:
            matchLabels: {{- include "lockstep.selector" . | nindent 14 }}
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
