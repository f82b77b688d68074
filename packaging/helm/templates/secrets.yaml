{{- /* A generated value is looked up at each upgrade. The Secrets outlive the release, as the volumes that depend on them do. */}}
{{- if not .Values.auth.existingSecret }}
{{- $present := (lookup "v1" "Secret" .Release.Namespace (include "larder.authSecret" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "larder.authSecret" . }}
  annotations: {helm.sh/resource-policy: keep}
data:
  password: {{ $present.password | default (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
{{- if not .Values.nodes.existingSecret }}
{{- $present := (lookup "v1" "Secret" .Release.Namespace (include "larder.nodesSecret" .)).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "larder.nodesSecret" . }}
  annotations: {helm.sh/resource-policy: keep}
data:
  metrics-user: {{ b64enc "metrics" }}
  {{- range list "password" "cluster-secret" "metrics-password" }}
  {{ . }}: {{ get $present . | default (randAlphaNum 43 | b64enc) | quote }}
  {{- end }}
{{- end }}
{{- with .Values.tls.issuerRef }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $.Release.Name }}
spec:
  secretName: {{ $.Values.tls.secret }}
  issuerRef: {{ toJson . }}
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames:
    - {{ $.Release.Name }}
    - {{ include "larder.host" $ }}
    - "*.{{ include "larder.domain" $ }}"
{{- end }}
