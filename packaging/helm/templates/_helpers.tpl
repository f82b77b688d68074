{{/* The name of the Service, with which all other names begin. A dependency adds its alias. */}}
{{- define "larder.name" -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride }}
{{- else if .Values.nameOverride -}}
{{ .Release.Name }}-{{ .Values.nameOverride }}
{{- else if .Chart.IsRoot -}}
{{ .Release.Name }}
{{- else -}}
{{ .Release.Name }}-{{ kebabcase .Chart.Name }}
{{- end }}
{{- end }}

{{/* Empty under `helm template` and Argo CD, which cannot tell a new release from an upgrade. */}}
{{- define "larder.seesCluster" -}}
{{ if lookup "v1" "Service" .Release.Namespace "" }}true{{ end }}
{{- end }}

{{- define "larder.hasPassword" -}}
{{ if .Values.auth.enabled }}true{{ end }}
{{- end }}

{{/* The peers that may reach the client ports. A rule without peers would admit everybody. */}}
{{- define "larder.clients" -}}
{{ .Values.networkPolicy.from | default (list (dict "podSelector" dict)) | toYaml }}
{{- end }}

{{- define "larder.hasHaproxy" -}}
{{ if .Values.haproxy.enabled }}true{{ end }}
{{- end }}

{{/* Empty if the Services leave a lost machine to Kubernetes. The watch needs a majority of the nodes. */}}
{{- define "larder.hasWatch" -}}
{{ if and .Values.watch.enabled (not (include "larder.lacksFailover" .)) }}true{{ end }}
{{- end }}

{{/* What a Service for clients selects. Takes a list of the root context and the component's name. */}}
{{- define "larder.selector" -}}
{{ include "larder.labels" . }}
{{- if include "larder.hasWatch" (index . 0) }}
larder/reachable: "true"
{{- end }}
{{- end }}

{{- define "larder.hasVolume" -}}
{{ if .Values.persistence.enabled }}true{{ end }}
{{- end }}

{{/* What follows an object's name. Takes a list of the root context and the object's own labels as YAML. */}}
{{- define "larder.metadata" -}}
namespace: {{ (index . 0).Release.Namespace | quote }}
{{- with merge dict (index . 1 | fromYaml) (default dict (index . 0).Values.commonLabels) }}
labels: {{ toJson . }}
{{- end }}
{{- end }}

{{/* A pod's labels and annotations. Takes a list of the root context, the component's name and its own annotations. */}}
{{- define "larder.podMetadata" -}}
{{- $values := (index . 0).Values }}
{{- $part := get (dict "node" $values.nodes "haproxy" $values.haproxy "proxy" $values.proxy) (index . 1) | default $values.tools -}}
{{- $labels := include "larder.labels" . | fromYaml }}
{{- /* A new pod then gets clients without the watch, and turning the watch on or off restarts no pod. */}}
{{- if has (index . 1) (list "node" "haproxy") }}{{ $_ := set $labels "larder/reachable" "true" }}{{ end -}}
labels: {{ merge $labels (default dict $part.labels) (default dict $values.podLabels) (default dict $values.commonLabels) | toJson }}
annotations: {{ merge (index . 2) (default dict $part.annotations) (default dict $values.podAnnotations) | toJson }}
{{- end }}

{{/* The labels of one component. Takes a list of the root context and the component's name. */}}
{{- define "larder.labels" -}}
app.kubernetes.io/name: larder-{{ index . 1 }}
app.kubernetes.io/instance: {{ include "larder.name" (index . 0) | quote }}
{{- end }}

{{- define "larder.host" -}}
{{ include "larder.name" $ }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The name that stands for all nodes, and below which each has its own. */}}
{{- define "larder.domain" -}}
{{ include "larder.name" $ }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "larder.authSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "larder.name" $)) }}
{{- end }}

{{/* The Secret of the proxy's user, or nothing. */}}
{{- define "larder.proxySecret" -}}
{{ if (.Values.proxy).enabled }}{{ .Values.proxy.existingSecret | default (printf "%s-proxy" (include "larder.name" $)) }}{{ end }}
{{- end }}

{{- define "larder.nodesSecret" -}}
{{ .Values.nodes.existingSecret | default (printf "%s-nodes" (include "larder.name" $)) }}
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

{{/* A value as Larder reads it. Helm would print a large number with an exponent. */}}
{{- define "larder.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else if kindIs "bool" . }}{{ ternary "yes" "no" . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/* Takes a list of two maps. The second one's fields replace the first one's, and a null removes one. */}}
{{- define "larder.overlay" -}}
{{- $all := index . 0 }}
{{- range $name, $value := index . 1 }}
{{- if kindIs "invalid" $value }}{{ $_ := unset $all $name }}{{ else }}{{ $_ := set $all $name $value }}{{ end }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* What all pods share. Takes a list of the root context and `nodes`, `tools`, `proxy` or `haproxy` of the values. */}}
{{- define "larder.pod" -}}
enableServiceLinks: false
{{- $values := (index . 0).Values }}
{{- $fixed := dict "runAsNonRoot" true "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
securityContext: {{ include "larder.overlay" (list $fixed $values.podSecurityContext) }}
{{- with $values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with (index . 0).Values.image.pullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with (index . 1).affinity }}
affinity: {{ toJson . }}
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
{{- $tag := $root.Values.image.tag | default $root.Chart.AppVersion | include "larder.text" -}}
image: {{ (index . 1).image | default (print $root.Values.image.repository ":" $tag) | quote }}
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
resources: {{ toJson (index . 1).resources }}
{{- $fixed := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext: {{ include "larder.overlay" (list $fixed $root.Values.securityContext) }}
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

{{/* The nodes' affinity. A spread constraint for hosts would not do: the scheduler ignores it on machines without a zone. */}}
{{- define "larder.affinity" -}}
{{- $affinity := .Values.affinity | default dict | deepCopy }}
{{- $labels := include "larder.labels" (list . "node") | fromYaml }}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $labels) }}
{{- $isHard := eq (toString .Values.podAntiAffinityPreset) "hard" }}
{{- $kind := printf "%sDuringSchedulingIgnoredDuringExecution" (ternary "required" "preferred" $isHard) }}
{{- $apart := $affinity.podAntiAffinity | default dict }}
{{- $_ := ternary $term (dict "weight" 100 "podAffinityTerm" $term) $isHard | append (get $apart $kind | default list) | set $apart $kind }}
{{- set $affinity "podAntiAffinity" $apart | toJson }}
{{- end }}
