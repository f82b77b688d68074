{{- if .Values.backup.to }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "larder.name" $ }}-backup
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
  annotations: {{ toJson .Values.backup.serviceAccountAnnotations }}
automountServiceAccountToken: false
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "larder.name" $ }}-backup
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that hangs must not keep the next one from starting.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          {{- include "larder.podMetadata" (list . "backup" dict) | nindent 10 }}
        spec:
          {{- include "larder.pod" (list . .Values.tools) | nindent 10 }}
          restartPolicy: Never
          serviceAccountName: {{ include "larder.name" $ }}-backup
          containers:
            - name: backup
              {{- include "larder.container" (list . .Values.tools) | nindent 14 }}
              command: [/usr/bin/larder, cluster, backup, --yes]
              args:
                - {{ include "larder.host" . }}:7000
                - {{ quote .Values.backup.to }}
                - --keep={{ .Values.backup.keep }}
                - --user=larder
                {{- include "larder.tlsArgs" . | nindent 16 }}
              env:
                {{- include "larder.nodesPassword" . | nindent 16 }}
              {{- include "larder.storeEnv" . | nindent 14 }}
              volumeMounts:
                {{- include "larder.tlsMount" . | nindent 16 }}
                {{- include "larder.storeMounts" . | nindent 16 }}
          volumes:
            {{- include "larder.caVolume" . | nindent 12 }}
            {{- include "larder.storeVolumes" . | nindent 12 }}
{{- end }}
