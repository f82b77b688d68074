{{- if (.Values.proxy).enabled }}
{{- $name := printf "%s-proxy" (include "larder.name" .) }}
{{- $labels := include "larder.labels" (list . "proxy") }}
{{- $values := .Values.proxy }}
{{- if include "larder.isBefore09" . }}
{{- fail "proxy.enabled needs an image of 0.9 or later, because an earlier proxy serves only its own pod. Upgrade first." }}
{{- end }}
{{- if not (include "larder.hasPassword" .) }}
{{- fail "proxy.enabled needs auth.enabled, because the proxy admits no other pod without a password." }}
{{- end }}
{{- if and .Values.tls.secret (not $values.tlsSecret) (not $values.allowPlainText) }}
{{- fail "With tls.secret, the proxy needs a certificate of its own in proxy.tlsSecret, or proxy.allowPlainText." }}
{{- end }}
{{- if not (or $values.existingSecret (include "larder.seesCluster" .)) }}
{{- fail "Each rendering that cannot see the cluster would replace the proxy's password. Set proxy.existingSecret." }}
{{- end }}
{{- if hasKey (default dict .Values.users) "larder-proxy" }}
{{- fail "The proxy logs in as the user larder-proxy. Give your user of that name another one." }}
{{- end }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
spec:
  # A lost machine then takes no other machine's applications with it.
  internalTrafficPolicy: Local
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: forward, port: 6379}
    - {name: reader, port: 6380}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ $labels) | nindent 2 }}
spec:
  # A machine's new proxy serves before its old one ends.
  updateStrategy:
    rollingUpdate: {maxSurge: 25%, maxUnavailable: 0}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "larder.podMetadata" (list . "proxy" dict) | nindent 6 }}
    spec:
      {{- include "larder.pod" (list . $values) | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: proxy
          {{- include "larder.container" (list . $values) | nindent 10 }}
          command: [/usr/bin/larder, proxy]
          args:
            - {{ include "larder.domain" . }}:7000
            - --user=larder-proxy
            - --pass-file=/login/password
            - --name=$(MACHINE)
            - --zone=$(ZONE)
            - --dir=/state
            - --bind=$(POD_IP)
            - --http-bind=$(POD_IP)
            - --http-port=8080
            {{- include "larder.tlsArgs" . | nindent 12 }}
            {{- if $values.tlsSecret }}
            - --tls-cert-file=/own-tls/tls.crt
            - --tls-key-file=/own-tls/tls.key
            {{- else }}
            - --allow-plain-text
            {{- end }}
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: MACHINE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            - name: ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
          ports:
            - {name: forward, containerPort: 6379}
            - {name: reader, containerPort: 6380}
            - {name: http, containerPort: 8080}
          # A successor that reaches no node must not replace a working proxy. A later outage leaves the pod in service.
          startupProbe:
            httpGet: {path: /readyz, port: 8080}
            periodSeconds: 1
            failureThreshold: 600
          livenessProbe:
            httpGet: {path: /healthz, port: 8080}
            timeoutSeconds: 5
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          volumeMounts:
            - {name: state, mountPath: /state}
            - {name: login, mountPath: /login, readOnly: true}
            {{- include "larder.tlsMount" . | nindent 12 }}
            {{- if $values.tlsSecret }}
            - {name: own-tls, mountPath: /own-tls, readOnly: true}
            {{- end }}
      volumes:
        - {name: state, emptyDir: {}}
        - name: login
          secret: {secretName: {{ include "larder.proxySecret" . }}}
        {{- include "larder.caVolume" . | nindent 8 }}
        {{- with $values.tlsSecret }}
        - name: own-tls
          secret: {secretName: {{ . }}}
        {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
# The nodes admit these pods, so these pods must admit only the nodes' clients.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $labels | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 6379}, {port: 6380}, {port: 8080}]
      from: {{- include "larder.clients" . | nindent 8 }}
{{- end }}
{{- end }}
