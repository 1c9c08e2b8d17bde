{{- if and .Values.archive.url .Values.archive.drill.enabled }}
{{- $drill := .Values.archive.drill }}
{{- $least := include "lockstep.milliseconds" .Values.archive.interval | mul 2 }}
{{- $isEnough := ge (include "lockstep.milliseconds" $drill.wait | int64) $least -}}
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
        {{- include "lockstep.pod" (list . "drill") | nindent 8 }}
          containers:
            - name: drill
              {{- include "lockstep.container" . | nindent 14 }}
              command: [lockstepctl, archive, drill]
              args:
                {{- include "lockstep.archiveArgs" . | nindent 16 }}
                - --wait={{ $isEnough | ternary $drill.wait (printf "%ds" (div (add $least 999) 1000)) }}
              {{- include "lockstep.envFrom" . | nindent 14 }}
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
