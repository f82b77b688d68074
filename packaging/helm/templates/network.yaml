{{- $labels := include "larder.labels" (list . "node") }}
{{- $ports := include "larder.ports" . | fromYaml }}
{{- $service := .Values.service }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "larder.name" $ }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
  {{- with $service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  {{- if and (not $service.sessionAffinity) (eq ($service.type | default "ClusterIP") "ClusterIP") }}
  sessionAffinity: ClientIP
  {{- end }}
  {{- range $name, $value := omit $service "annotations" }}
  {{- if $value }}
  {{ $name }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  selector: {{- include "larder.selector" (list . "node") | nindent 4 }}
  ports:
    {{- range $name, $port := $ports }}
    - {name: {{ $name }}, port: {{ $port }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "larder.name" $ }}-nodes
  {{- include "larder.metadata" (list $ $labels) | nindent 2 }}
spec:
  clusterIP: None
  # A node becomes ready only after it has found the others through this name.
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: cluster, port: 7000}
    - {name: http, port: 8080}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "larder.name" $ }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $labels | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 8080
        {{- range $ports }}
        - port: {{ . }}
        {{- end }}
      from:
        {{- include "larder.clients" . | nindent 8 }}
        {{- range list "node" "apply" "backup" "test" "proxy" "haproxy" "watch" "follow" }}
        - podSelector:
            matchLabels: {{- include "larder.labels" (list $ .) | nindent 14 }}
        {{- end }}
    - from:
        - podSelector:
            matchLabels: {{- $labels | nindent 14 }}
      ports:
        - port: 17000
{{- end }}
