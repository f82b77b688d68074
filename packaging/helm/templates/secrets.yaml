{{- /* A generated value is looked up at each upgrade. The Secrets outlive the release, as the volumes that depend on them do. */}}
{{- $logins := list }}
{{- if and (include "larder.hasPassword" .) (not .Values.auth.existingSecret) }}{{ $logins = include "larder.authSecret" . | append $logins }}{{ end }}
{{- if not (.Values.oncall).existingSecret }}{{ $logins = include "larder.oncallSecret" . | append $logins }}{{ end }}
{{- if not (.Values.proxy).existingSecret }}{{ $logins = include "larder.proxySecret" . | append $logins }}{{ end }}
{{- range compact $logins }}
{{- if not (lookup "v1" "Secret" $.Release.Namespace .) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ . }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    # A hook is no part of a revision, so no rollback brings this password back.
    helm.sh/hook: pre-install,pre-upgrade
data:
  password: {{ randAlphaNum 32 | b64enc | quote }}
{{- end }}
{{- end }}
{{- if not .Values.nodes.existingSecret }}
{{- $present := (lookup "v1" "Secret" .Release.Namespace (include "larder.nodesSecret" .)).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "larder.nodesSecret" . }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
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
  name: {{ include "larder.name" $ }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
spec:
  secretName: {{ $.Values.tls.secret }}
  issuerRef: {{ toJson . }}
  usages: [digital signature, key encipherment, server auth, client auth]
  dnsNames:
    - {{ include "larder.name" $ }}
    - {{ include "larder.name" $ }}.{{ $.Release.Namespace }}
    {{- range list "" (print "." ($.Values.clusterDomain | default "cluster.local")) }}
    - {{ include "larder.host" $ }}{{ . }}
    - "*.{{ include "larder.domain" $ }}{{ . }}"
    {{- end }}
    {{- if include "larder.hasHaproxy" $ }}
    - {{ include "larder.name" $ }}-haproxy
    {{- range list "" ".svc" (print ".svc." ($.Values.clusterDomain | default "cluster.local")) }}
    - {{ include "larder.name" $ }}-haproxy.{{ $.Release.Namespace }}{{ . }}
    {{- end }}
    {{- end }}
{{- end }}
