{{- $labels := include "larder.labels" (list . "node") }}
{{- $ports := include "larder.ports" . | fromYaml }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    {{- range $name, $port := $ports }}
    - {name: {{ $name }}, port: {{ $port }}}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- $labels | nindent 4 }}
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
  name: {{ .Release.Name }}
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
    - from:
        - podSelector:
            matchLabels: {{- $labels | nindent 14 }}
      ports:
        - port: 17000
{{- end }}
