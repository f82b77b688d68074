{{/* The nodes' configuration. A change restarts them, so it must not depend on the shape, the users or `options`, apart from `appendonly`. */}}
{{- define "larder.conf" -}}
{{- $tls := ternary "" "tls-" (empty .Values.tls.secret) -}}
dir /data
bind * -::*
{{- range $name, $port := include "larder.ports" . | fromYaml }}
{{ if ne $name "cluster" }}{{ $name }}-{{ end }}{{ $tls }}port {{ $port }}
{{- end }}
http-port 8080
{{- if $tls }}
port 0
tls-cluster yes
tls-replication yes
tls-auth-clients no
tls-cert-file /tls/tls.crt
tls-key-file /tls/tls.key
tls-ca-cert-file /tls/ca.crt
{{- end }}
{{- if .Values.sentinel.enabled }}
sentinel-names {{ .Values.sentinel.name }}
sentinel-anonymous {{ ternary "yes" "no" .Values.sentinel.anonymous }}
{{- end }}
cluster-enabled yes
cluster-port 17000
cluster-databases 16
cluster-node-timeout 3000
cluster-seeds {{ include "larder.domain" . }}
cluster-preferred-endpoint-type hostname
# Otherwise one dead shard would make all pods unready, and empty the Service.
cluster-require-full-coverage no
# Applications can log in once the node has the cluster's settings.
user default off
masteruser larder
{{- if not (include "larder.hasPassword" .) }}
protected-mode no
{{- end }}
{{- if not (include "larder.hasVolume" .) }}
save ""
{{- else }}
appendonly yes
{{- /* A node without an AOF keeps its save points, or it would store nothing. */}}
{{- $aof := dig "appendonly" "yes" (include "larder.parse" .Values.nodes.config | fromJson) }}
{{- range $name, $value := .Values.options }}{{ if eq (lower $name) "appendonly" }}{{ $aof = include "larder.text" $value }}{{ end }}{{ end }}
{{- if eq (lower $aof) "yes" }}
save ""
{{- end }}
{{- end }}
# The rest is for snapshots, client buffers and the program.
maxmemory 70%
maxmemory-policy volatile-adaptive
key-groups jobs prefix=bull: keep
{{- if include "larder.hasShares" . }}
key-groups sessions prefix=session: prefix=:1:django.contrib.sessions keep=50%
memcached-evict-items yes
{{- else }}
key-groups sessions prefix=session: prefix=:1:django.contrib.sessions keep
{{- end }}
{{- if regexMatch `^v?0\.7($|[^0-9])` (toString .Values.image.tag) }}
cache-tags yes
{{- end }}
cluster-require-secret yes
acl-filter-listings yes
aof-rely-on-replicas yes
{{- if include "larder.hasHaproxy" . }}
forward-follow-primary yes
{{- end }}
{{- if .Values.tier.enabled }}
storage-provider flash /tier
{{- end }}
{{ .Values.nodes.config }}
{{- end }}

{{/* Whether the image is of a release before 0.9. */}}
{{- define "larder.isBefore09" -}}
{{- if regexMatch `^v?0\.[0-8]($|[^0-9])` (toString .Values.image.tag) }}yes{{ end -}}
{{- end }}

{{/* Whether the release was installed with 0.9 or later. An earlier one goes on keeping all its sessions and memcached items, and so
does one that the rendering cannot see, because it may be an earlier one. */}}
{{- define "larder.hasShares" -}}
{{- if and (include "larder.seesCluster" .) (not (include "larder.isBefore09" .)) -}}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-nodes" (include "larder.name" .)) -}}
{{- if contains "django.contrib.sessions keep=50%\nmemcached-evict-items yes" (index .data "larder.conf") }}yes{{ end -}}
{{- else -}}
{{- /* Volumes outlast an uninstall. */ -}}
{{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" (include "larder.name" .))) }}yes{{ end -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* The options that the cluster is to store, as JSON. Before 0.9, a declared key-groups replaces the file's lines, so it must repeat them. */}}
{{- define "larder.options" -}}
{{- $options := .Values.options | default dict | deepCopy }}
{{- with .Values.keyGroups }}
{{- if hasKey $options "key-groups" }}{{ fail "options.key-groups cannot be combined with keyGroups. Move your own groups to keyGroups." }}{{ end }}
{{- $groups := list }}
{{- range regexFindAll `(?mi)^[ \t]*key-groups[ \t].*` (ternary (include "larder.conf" $) "" (not (empty (include "larder.isBefore09" $)))) -1 }}
{{- $group := regexReplaceAll `^\s*\S+\s+` . "" | trim | trimAll `"'` }}
{{- if not $group }}{{ $groups = list }}{{ else if not (hasKey $.Values.keyGroups (regexFind `\S+` $group)) }}{{ $groups = append $groups $group }}{{ end }}
{{- end }}
{{- range $name, $rule := . }}{{ $groups = print $name " " $rule | append $groups }}{{ end }}
{{- $_ := join " " $groups | set $options "key-groups" }}
{{- end }}
{{- toJson $options }}
{{- end }}

{{/* The users whose Secrets have `password` and `previous`. */}}
{{- define "larder.users" -}}
{{- $rules := .Values.auth.rules -}}
{{- $default := dict "rules" $rules "existingSecret" (include "larder.authSecret" .) -}}
{{- if not (include "larder.hasPassword" .) }}{{ $default = dict "rules" (print $rules " nopass") }}{{ end -}}
{{- $all := merge (dict "default" $default) .Values.users -}}
{{- with include "larder.oncallSecret" . -}}
{{- $lists := "+info +client|setname +client|list +acl|users +latency|latest +latency|histogram +slowlog|get +slowlog|len +keystats +keystats|masked +keyhistory +keyhistory|any" -}}
{{- $cluster := "+cluster|info +cluster|nodes +cluster|shards +cluster|getslotmigrations +cluster|roster" -}}
{{- $_ := dict "rules" (printf "on %s %s" $lists $cluster) "existingSecret" . | set $all "oncall" -}}
{{- end -}}
{{- with include "larder.proxySecret" . -}}
{{- $_ := dict "rules" "on +client|proxy" "existingSecret" . | set $all "larder-proxy" -}}
{{- end -}}
{{- if (.Values.follow).url -}}
{{- $rules := "on ~pg/* +cache.mark +time +rpush +pexpire +select +cluster|slots" -}}
{{- $_ := dict "rules" $rules "existingSecret" .Values.follow.existingSecret | set $all "larder-follow" -}}
{{- end -}}
{{ toYaml $all }}
{{- end }}

{{/* The Secret of the built-in user oncall, or nothing. */}}
{{- define "larder.oncallSecret" -}}
{{- if and (.Values.oncall).enabled (not (hasKey (default dict .Values.users) "oncall")) (not (regexMatch `^v?0\.7($|[^0-9])` (toString .Values.image.tag))) -}}
{{- if (.Values.oncall).existingSecret }}{{ (.Values.oncall).existingSecret }}{{ else if not .Values.nodes.existingSecret }}{{ include "larder.name" . }}-oncall{{ end -}}
{{- end -}}
{{- end }}

{{/* The file of `larder cluster apply`, as YAML. */}}
{{- define "larder.declaration" -}}
nodes: "{{ include "larder.name" $ }}-{n}.{{ include "larder.domain" . }}:7000"
statefulSet: {{ include "larder.name" $ | quote }}
shards: {{ .Values.shards }}
replicas: {{ .Values.replicas }}
noLoss: {{ .Values.noLoss }}
{{- if and .Values.acceptLoss (kindIs "slice" .Values.acceptLoss) }}
acceptLoss: {{ ternary (list "memory-only") list (empty (include "larder.hasVolume" .)) | concat .Values.acceptLoss | toJson }}
{{- else }}
acceptLoss: {{ or (not (empty .Values.acceptLoss)) (empty (include "larder.hasVolume" .)) }}
{{- end }}
{{- if kindIs "slice" .Values.unshardedDatabases }}
unshardedDatabases: {{ toJson .Values.unshardedDatabases }}
{{- end }}
{{- range $name := list "allowEviction" "allowOpenAccess" "allowCrossslot" "allowSmallReplica" "closeHolders" "removeKeyGroups" }}
{{- with get $.Values $name }}
{{ $name }}: {{ toJson . }}
{{- end }}
{{- end }}
allowRisk: {{ not .Values.zones.required }}
{{- with .Values.restoreFrom }}
restoreFrom: {{ quote . }}
{{- end }}
options: {{ include "larder.options" . }}
users:
  {{- range $name, $user := include "larder.users" . | fromYaml }}
  {{ quote $name }}:
    rules: {{ quote $user.rules }}
    {{- if $user.existingSecret }}
    passwordFile: /users/{{ $name }}/password
    previousPasswordFile: /users/{{ $name }}/previous
    {{- end }}
  {{- end }}
  {{- if .Values.monitoring.enabled }}
  metrics:
    rules: >-
      on +info +client|setname +latency|latest +latency|histogram +slowlog|get +slowlog|len +keystats
      +cluster|info +cluster|nodes +cluster|shards +cluster|getslotmigrations +cluster|roster
    passwordFile: /users/metrics/password
  {{- end }}
{{- end }}
