{{/* The labels of one component. Takes a list of the root context and the component's name. */}}
{{- define "larder.labels" -}}
app.kubernetes.io/name: larder-{{ index . 1 }}
app.kubernetes.io/instance: {{ (index . 0).Release.Name | quote }}
{{- end }}

{{- define "larder.host" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The name that stands for all nodes, and below which each has its own. */}}
{{- define "larder.domain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "larder.authSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" .Release.Name) }}
{{- end }}

{{- define "larder.nodesSecret" -}}
{{ .Values.nodes.existingSecret | default (printf "%s-nodes" .Release.Name) }}
{{- end }}

{{/* Empty if the shape survives the loss of a node. */}}
{{- define "larder.lacksFailover" -}}
{{ if or (eq (int .Values.replicas) 0) (lt (mul .Values.shards (add1 .Values.replicas)) 3) }}true{{ end }}
{{- end }}

{{/* The ports for clients, by name. The Sentinel port names the reader ports as replicas. */}}
{{- define "larder.ports" -}}
forward: 6379
cluster: 7000
{{- if or .Values.reader.enabled .Values.sentinel.enabled }}
reader: 6380
{{- end }}
{{- if .Values.sentinel.enabled }}
sentinel: 26379
{{- end }}
{{- if .Values.memcached.enabled }}
memcached: 11211
{{- end }}
{{- end }}

{{/* What all pods share. Takes a list of the root context and `nodes` or `tools` of the values. */}}
{{- define "larder.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with (index . 0).Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with (index . 1).nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with (index . 1).tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* What all containers share. Takes the same list. */}}
{{- define "larder.container" -}}
{{- $root := index . 0 -}}
image: "{{ $root.Values.image.repository }}:{{ $root.Values.image.tag | default $root.Chart.AppVersion }}"
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
resources: {{ toJson (index . 1).resources }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "larder.nodesPassword" -}}
- name: LARDER_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ include "larder.nodesSecret" . }}, key: password}
{{- end }}

{{/* A tool gets the CA, but not the nodes' private key. */}}
{{- define "larder.tlsArgs" -}}
{{- if .Values.tls.secret -}}
- --tls
- --cacert=/tls/ca.crt
{{- end }}
{{- end }}

{{- define "larder.tlsMount" -}}
{{- if .Values.tls.secret -}}
- {name: tls, mountPath: /tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "larder.caVolume" -}}
{{- with .Values.tls.secret -}}
- name: tls
  secret:
    secretName: {{ . }}
    items: [{key: ca.crt, path: ca.crt}]
{{- end }}
{{- end }}

{{/* Access to the backups. This part ends a container's `env`. */}}
{{- define "larder.storeEnv" -}}
{{- if .Values.backup.caConfigMap }}
  - {name: AWS_CA_BUNDLE, value: /store-ca/ca.crt}
{{- end }}
{{- with .Values.backup.envSecret }}
envFrom:
  - secretRef: {name: {{ . }}}
{{- end }}
{{- end }}

{{- define "larder.storeMounts" -}}
{{- if .Values.backup.caConfigMap }}
- {name: store-ca, mountPath: /store-ca, readOnly: true}
{{- end }}
{{- if .Values.backup.claim }}
- {name: backups, mountPath: /backups}
{{- end }}
{{- end }}

{{- define "larder.storeVolumes" -}}
{{- with .Values.backup.caConfigMap }}
- name: store-ca
  configMap: {name: {{ . }}}
{{- end }}
{{- with .Values.backup.claim }}
- name: backups
  persistentVolumeClaim: {claimName: {{ . }}}
{{- end }}
{{- end }}

{{/* Takes values with `size` and `storageClass`. */}}
{{- define "larder.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: {storage: {{ .size }}}
{{- with .storageClass }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}
