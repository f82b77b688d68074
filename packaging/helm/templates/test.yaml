# `helm test` writes a short-lived key through the Service, with the applications' password.
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "larder.name" $ }}-test
  namespace: {{ quote .Release.Namespace }}
  {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "larder.podMetadata" (list . "test" $hook) | nindent 2 }}
spec:
  {{- include "larder.pod" (list . .Values.tools) | nindent 2 }}
  restartPolicy: Never
  automountServiceAccountToken: false
  containers:
    - name: test
      {{- include "larder.container" (list . .Values.tools) | nindent 6 }}
      command: [/usr/bin/larder, cli, -h, {{ include "larder.host" . }}]
      args:
        {{- include "larder.tlsArgs" . | nindent 8 }}
        {{- if .Values.tls.secret }}
        - --verify-hostname
        {{- end }}
        {{- list "SET" "larder:helm-test" "ok" "EX" "10" | toYaml | nindent 8 }}
      {{- if include "larder.hasPassword" . }}
      env:
        - name: LARDER_PASSWORD
          valueFrom:
            secretKeyRef: {name: {{ include "larder.authSecret" . }}, key: password}
      {{- end }}
      volumeMounts: {{- include "larder.tlsMount" . | nindent 8 }}
  volumes: {{- include "larder.caVolume" . | nindent 4 }}
