{{- /* What the schema cannot express. Helm stops here before it changes anything. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" (include "larder.name" $)) }}
{{- fail "The release's name becomes a host name. Begin it with a letter, and use at most 45 letters, digits and dashes, or set fullnameOverride." }}
{{- end }}
{{- if not (kindIs "string" (printf "name: %s" (include "larder.name" $) | fromYaml).name) }}
{{- fail "YAML takes the release's name for a boolean or for null. Choose another name." }}
{{- end }}
{{- $claim := print "larder/" (include "larder.name" $) }}
{{- if ne (get .Release $claim | default .Template.BasePath) .Template.BasePath }}
{{- fail (printf "Two copies of this chart would be called %s. Give the new one a nameOverride of its own." (include "larder.name" $)) }}
{{- end }}
{{- $_ := set .Release $claim .Template.BasePath }}
{{- if and .Values.noLoss (lt (mul .Values.shards (add1 .Values.replicas)) 3) }}
{{- fail "noLoss needs at least three nodes. Raise replicas." }}
{{- end }}
{{- /* `apply` checks the zones only of a shape that has failover. */}}
{{- if and .Values.zones.required (include "larder.lacksFailover" .) }}
{{- fail "zones.required needs a replica of each shard and three nodes in all. Raise replicas." }}
{{- end }}
{{- if and .Values.tls.issuerRef (not .Values.tls.secret) }}
{{- fail "tls.issuerRef needs tls.secret, the name of the Secret that cert-manager is to fill." }}
{{- end }}
{{- if and (or (hasPrefix "/" .Values.backup.to) (hasPrefix "/" .Values.restoreFrom)) (not .Values.backup.claim) }}
{{- fail "A folder below /backups needs backup.claim." }}
{{- end }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-nodes" (include "larder.name" $)) }}
{{- if eq (contains "\ntls-cluster yes" (index .data "larder.conf")) (empty $.Values.tls.secret) }}
{{- fail "Nodes with and without TLS cannot form one cluster. Keep tls.secret, or install a new release and copy the data." }}
{{- end }}
{{- /* `apply` cannot see the file of a pod that has yet to start. */}}
{{- $was := index .data "larder.conf" | include "larder.parse" | fromJson }}
{{- $next := include "larder.conf" $ | include "larder.parse" | fromJson }}
{{- $strength := dict "noev" 2 "vola" 1 "allk" 0 }}
{{- $ranks := list }}
{{- range list $was $next }}{{ $ranks = get . "maxmemory-policy" | lower | trunc 4 | get $strength | int | append $ranks }}{{ end }}
{{- $weakens := dict "maxmemory-policy" (gt (first $ranks) (last $ranks)) "key-groups" (and (hasKey $was "key-groups") (not (hasKey $next "key-groups"))) }}
{{- $_ := and (eq (get $next "keep-sessions-and-jobs" | lower) "no") (ne (get $was "keep-sessions-and-jobs" | lower) "no") | set $weakens "keep-sessions-and-jobs" }}
{{- $_ := and (eq (get $next "memcached-evict-items" | lower) "yes") (ne (get $was "memcached-evict-items" | lower) "yes") | set $weakens "memcached-evict-items" }}
{{- range $name, $isWeaker := $weakens }}
{{- $subject := printf "%s=%s" $name (get $next $name | lower) }}
{{- $isNamed := and (kindIs "slice" $.Values.allowEviction) (contains (toJson $subject) (toJson $.Values.allowEviction)) }}
{{- if and $isWeaker (not $isNamed) (not (hasKey (default dict $.Values.options) $name)) }}
{{- fail (printf "The nodes' present %s protects keys that these values would expose to eviction. Keep nodes.config, or set allowEviction to [%q]." $name $subject) }}
{{- end }}
{{- end }}
{{- end }}
{{- include "larder.checkOptions" . }}
{{- $file := include "larder.parse" .Values.nodes.config | fromJson }}
{{- $port := ternary "port" "tls-port" (empty .Values.tls.secret) }}
{{- range $name, $value := dict $port "7000" "cluster-enabled" "yes" }}
{{- if ne (get $file $name | default $value | lower) $value }}
{{- fail (printf "nodes.config: the chart needs '%s %s'. Remove that line." $name $value) }}
{{- end }}
{{- end }}
{{- if regexMatch "^[^@]*:[^/@]*$" .Values.image.repository }}
{{- fail "image.repository ends with a tag. Put that into image.tag." }}
{{- end }}
{{- if and .Values.noLoss (not (include "larder.hasVolume" .)) }}
{{- fail "noLoss needs persistence.enabled." }}
{{- end }}
{{- if and .Values.auth.existingSecret (not (include "larder.hasPassword" .)) }}
{{- fail "auth.existingSecret needs auth.enabled." }}
{{- end }}
{{- $isLive := include "larder.seesCluster" . }}
{{- /* Under another name, the nodes would get new volumes. */}}
{{- if not (or $isLive .Chart.IsRoot .Values.fullnameOverride .Values.nameOverride) }}
{{- fail "This rendering cannot see the cluster, so it cannot tell the name of a running cache, and another name would start an empty one. Set fullnameOverride, for an existing release to the present name of its Service." }}
{{- end }}
{{- if and .Release.IsUpgrade (not (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "larder.name" .))) }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $marks := .metadata.annotations | default dict }}
{{- $isLarder := eq (dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" "" .) "larder-node" }}
{{- if and $isLarder (eq (get $marks "meta.helm.sh/release-name") $.Release.Name) (eq (dig "larder/chart" $.Chart.Name $marks) $.Chart.Name) }}
{{- fail (printf "These values would replace the cache %s by an empty one called %s. Set fullnameOverride to %s." .metadata.name (include "larder.name" $) .metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $isLive .Release.IsInstall (include "larder.hasPassword" .) (has "nopass" (splitList " " .Values.auth.rules)) }}
{{- fail "nopass in auth.rules has no effect. Set auth.enabled=false." }}
{{- end }}
{{- /* An upgrade gets a warning instead. What only looks like an installation is refused only in a grave case. */}}
{{- $misfit := include "larder.misfit" . | fromYaml }}
{{- if and $misfit.problem .Release.IsInstall (or $isLive $misfit.isGrave) (not .Values.skipSizeCheck) }}
{{- fail (print $misfit.problem " To go on as it is, set skipSizeCheck.") }}
{{- end }}
{{- if and .Values.networkPolicy.enabled (not .Values.networkPolicy.from) (has .Values.service.type (list "LoadBalancer" "NodePort")) }}
{{- fail "service.type asks for clients from outside, but the NetworkPolicy admits only this namespace. Name them in networkPolicy.from." }}
{{- end }}
{{- if and (not $isLive) (or (not .Values.nodes.existingSecret) (and (include "larder.hasPassword" .) (not .Values.auth.existingSecret))) }}
{{- fail "This rendering cannot see the cluster, as under Argo CD or helm template, so it would replace the generated passwords each time. Create the Secrets yourself, and name them in nodes.existingSecret and auth.existingSecret. To preview a release of Helm, use --dry-run=server." }}
{{- end }}
