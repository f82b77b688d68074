# `helm test` writes a short-lived key through the Service, with the applications' password.
apiVersion: v1
kind: Pod
metadata:
  name: {{ .Release.Name }}-test
  labels: {{- include "larder.labels" (list . "test") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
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
      env:
        - name: LARDER_PASSWORD
          valueFrom:
            secretKeyRef: {name: {{ include "larder.authSecret" . }}, key: password}
      volumeMounts: {{- include "larder.tlsMount" . | nindent 8 }}
  volumes: {{- include "larder.caVolume" . | nindent 4 }}
