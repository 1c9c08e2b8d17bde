{{- /* The way back to etcd. A job fails, and is tried again, while its member still runs. */}}
{{- if .Values.exportToEtcd }}
{{- range until (int .Values.replicaCount) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "lockstep.metadata" (list $ (printf "-export-%d" .)) | nindent 2 }}
spec:
  template:
    {{- include "lockstep.pod" (list $ "export") | nindent 4 }}
      containers:
        - name: export
          {{- include "lockstep.container" $ | nindent 10 }}
          command: [lockstepctl, export, --data-dir=/var/lib/lockstep/data, --to-etcd=/var/lib/lockstep/data]
          resources: {{ toJson $.Values.resources }}
          volumeMounts: [{name: data, mountPath: /var/lib/lockstep}]
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-{{ include "lockstep.fullname" $ }}-{{ . }}}}
{{- end }}
{{- end }}
