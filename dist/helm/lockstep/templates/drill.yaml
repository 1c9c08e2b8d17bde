{{- if and .Values.archive.url .Values.archive.drill.enabled }}
{{- $drill := .Values.archive.drill -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "lockstep.metadata" (list . "-drill") | nindent 2 }}
spec:
  schedule: {{ quote $drill.schedule }}
  concurrencyPolicy: Replace # a drill that hangs does not keep the next one from running
  jobTemplate:
    spec:
      backoffLimit: 1
      template:
        metadata:
          labels: {{- include "lockstep.jobLabels" (list . "drill") | nindent 12 }}
        spec:
          {{- include "lockstep.pod" . | nindent 10 }}
          serviceAccountName: {{ include "lockstep.serviceAccount" . | quote }}
          restartPolicy: Never
          containers:
            - name: drill
              {{- include "lockstep.container" . | nindent 14 }}
              command: [lockstepctl, archive, drill]
              args:
                {{- include "lockstep.archiveArgs" . | nindent 16 }}
                - --wait={{ $drill.wait }}
              {{- include "lockstep.archiveEnvFrom" . | nindent 14 }}
              env:
                {{- include "lockstep.clientEnv" (list . .Values.replicaCount) | nindent 16 }}
                {{- include "lockstep.items" .Values.extraEnvVars | nindent 16 }}
              resources: {{ toJson $drill.resources }}
              volumeMounts:
                {{- include "lockstep.clientMount" . | nindent 16 }}
                {{- include "lockstep.archiveMounts" . | nindent 16 }}
          volumes:
            {{- include "lockstep.tlsVolume" (list . "client") | nindent 12 }}
            {{- include "lockstep.archiveVolumes" . | nindent 12 }}
            {{- include "lockstep.items" .Values.extraVolumes | nindent 12 }}
{{- end }}
