{{- if .Values.monitoring.enabled }}
{{- $job := printf "larder/%s/%s" .Release.Namespace (include "larder.name" $) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "larder.name" $ }}
  {{- include "larder.metadata" (list $ (toYaml .Values.monitoring.labels)) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "larder.labels" (list . "node") | nindent 6 }}
  endpoints:
    - port: http
      basicAuth:
        username: {name: {{ include "larder.nodesSecret" . }}, key: metrics-user}
        password: {name: {{ include "larder.nodesSecret" . }}, key: metrics-password}
      {{- with .Values.tls.secret }}
      scheme: https
      tlsConfig:
        serverName: {{ include "larder.host" $ }}
        ca:
          secret: {name: {{ . }}, key: ca.crt}
      {{- end }}
      # The alerts and the dashboard expect one job for each cluster. A pod's name outlasts its address.
      relabelings:
        - {action: replace, targetLabel: job, replacement: {{ $job }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        {{- if .Values.backup.to }}
        - {action: replace, targetLabel: backups, replacement: scheduled}
        {{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "larder.name" $ }}
  {{- include "larder.metadata" (list $ (toYaml .Values.monitoring.labels)) | nindent 2 }}
spec: {{- .Files.Get "alerts.yml" | replace `job=~"larder.*"` (printf "job=%q" $job) | fromYaml | toYaml | nindent 2 }}
{{- end }}
