{{- if (.Values.follow).url }}
{{- $follow := .Values.follow }}
{{- $secret := required "follow.url needs follow.existingSecret" $follow.existingSecret }}
{{- $labels := include "larder.labels" (list . "follow") }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "larder.name" . }}-follow
  {{- include "larder.metadata" (list $ $labels) | nindent 2 }}
spec:
  # Either pod does the whole work. Only the loss of both drops the followed entries.
  replicas: 2
  # An old pod leaves first, so that the database needs no third replication slot.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  # A new follower is silent for its first beats, and the other must run until then.
  minReadySeconds: 30
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "larder.podMetadata" (list . "follow" dict) | nindent 6 }}
    spec:
      {{- include "larder.pod" (list . .Values.tools) | nindent 6 }}
      automountServiceAccountToken: false
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      containers:
        - name: follow
          {{- include "larder.container" (list . .Values.tools) | nindent 10 }}
          command: [/usr/bin/larder, follow]
          args:
            - {{ quote $follow.url }}
            - {{ include "larder.host" . }}:7000
            - --password-file=/database/database-password
            - --user=larder-follow
            # The job `apply` creates that user, and Helm may wait for this pod first.
            - --keep-trying
            {{- include "larder.tlsArgs" . | nindent 12 }}
            {{- range $follow.args }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: LARDER_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote $secret }}, key: password}
          volumeMounts:
            - {name: database, mountPath: /database, readOnly: true}
            {{- include "larder.tlsMount" . | nindent 12 }}
      volumes:
        - name: database
          secret: {secretName: {{ quote $secret }}}
        {{- include "larder.caVolume" . | nindent 8 }}
{{- end }}
