{{/* The bytes of a quantity of Kubernetes, or of a size in larder.conf. */}}
{{- define "larder.bytes" -}}
{{- $text := include "larder.text" . | lower }}
{{- $unit := regexFind "[a-z]*$" $text }}
{{- $bytes := trimSuffix $unit $text | float64 }}
{{- range until (get (dict "k" 1 "m" 2 "g" 3 "t" 4) (trunc 1 $unit) | int) }}
{{- $bytes = mulf $bytes (ternary 1024 1000 (eq (len $unit) 2)) }}
{{- end }}
{{- int64 $bytes }}
{{- end }}

{{/* The options in a text of larder.conf, as JSON. A later line overrides an earlier one. */}}
{{- define "larder.parse" -}}
{{- $all := dict }}
{{- range regexFindAll `(?m)^[ \t]*[^#\s].*` . -1 }}
{{- $name := regexFind `\S+` . }}
{{- $_ := trim . | trimPrefix $name | trim | trimAll `"'` | set $all (lower $name) }}
{{- end }}
{{- toJson $all }}
{{- end }}

{{/* The options with which the nodes will run, as JSON. */}}
{{- define "larder.effective" -}}
{{- $all := include "larder.conf" . | include "larder.parse" | fromJson }}
{{- range $name, $value := .Values.options }}{{ $_ := include "larder.text" $value | set $all (lower $name) }}{{ end }}
{{- toJson $all }}
{{- end }}

{{/* Fails for an option that the nodes would refuse. */}}
{{- define "larder.checkOptions" -}}
{{- $known := .Files.Get "options.yaml" | fromYaml }}
{{- range $name, $value := .Values.options }}
{{- include "larder.checkOption" (list $known "options" $name (include "larder.text" $value)) }}
{{- end }}
{{- range $name, $rule := .Values.keyGroups }}
{{- /* The groups are joined into one line, where such a name would be read as a rule of the group before it. */}}
{{- if regexMatch `(?i)^keep$|[^-_.a-z0-9]` $name }}
{{- fail (printf "keyGroups: %q cannot be a group's name. Use letters, digits, '-', '_' and '.', but not the word keep." $name) }}
{{- end }}
{{- include "larder.checkOption" (list $known "keyGroups" "key-groups" (print $name " " $rule)) }}
{{- end }}
{{- range splitList "\n" .Values.nodes.config }}
{{- range $name, $text := omit (include "larder.parse" . | fromJson) "include" "loadmodule" "rename-command" "user" }}
{{- include "larder.checkOption" (list $known "nodes.config" $name (regexReplaceAll `["']*\s[\s"']*` $text " " | trim)) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes a list of the rules, and an option's place, name and value. It never shows the value, which might be a password. */}}
{{- define "larder.checkOption" -}}
{{- $known := index . 0 }}
{{- $place := index . 1 }}
{{- $name := index . 2 }}
{{- $text := index . 3 }}
{{- if not (hasKey $known (lower $name)) }}
{{- fail (printf "%s: there is no option %s. See docs/reference/options.md." $place (regexFind "^[^=]*" $name)) }}
{{- end }}
{{- $rule := get $known (lower $name) }}
{{- if and $rule.fileOnly (eq $place "options") }}
{{- fail (printf "options: %s cannot be set for a running cluster. Put it into nodes.config." $name) }}
{{- end }}
{{- if and $rule.pattern (not (regexMatch (printf "(?i)^(%v)$" $rule.pattern) $text)) }}
{{- with $rule.example }}
{{- fail (printf "%s: %s needs a value such as %s. See docs/reference/options.md." $place $name .) }}
{{- end }}
{{- fail (printf "%s: %s must match %s." $place $name $rule.pattern) }}
{{- end }}
{{- with $rule.range }}
{{- $number := ternary (include "larder.bytes" $text) $text (regexMatch "(?i)[kmgb]$" $text) | float64 }}
{{- if or (lt $number (first . | float64)) (gt $number (last . | float64)) }}
{{- fail (printf "%s: %s must be between %s." $place $name (join " and " .)) }}
{{- end }}
{{- end }}
{{- end }}

{{/* What is wrong with the sizes, as YAML: `problem`, and `isGrave` if a full cache is sure to fail. */}}
{{- define "larder.misfit" -}}
{{- $options := include "larder.effective" . | fromJson }}
{{- $limit := dig "limits" "memory" 0 (default dict .Values.nodes.resources) | include "larder.bytes" | int64 }}
{{- $memory := include "larder.bytes" $options.maxmemory | int64 | default $limit }}
{{- if hasSuffix "%" $options.maxmemory }}{{ $memory = div (mul $limit (trimSuffix "%" $options.maxmemory)) 100 }}{{ end }}
{{- $data := $memory }}
{{- if .Values.tier.enabled }}
{{- $data = $options.maxstorage | default 0 | include "larder.bytes" | int64 | default (include "larder.bytes" .Values.tier.size) | add $memory }}
{{- end }}
{{- /* A rewrite of the AOF needs room for three copies, and a snapshot for two. */}}
{{- $copies := add (ternary 3 0 (eq (dig "appendonly" "no" $options | lower) "yes")) (ternary 0 2 (empty (dig "save" "default" $options))) }}
{{- $volume := include "larder.bytes" .Values.nodes.volume.size | int64 }}
{{- if and $limit (gt $memory $limit) }}
problem: maxmemory exceeds nodes.resources.limits.memory, so a full node would be killed. Keep it at 70 % of that limit.
isGrave: true
{{- else if and (include "larder.hasVolume" .) (gt (mul $data $copies) $volume) }}
problem: >-
  nodes.volume.size needs {{ divf (mul $data $copies) 1073741824 | ceil }}Gi, for {{ $copies }} copies of a full node's data in the AOF and
  snapshots. A node with a full volume refuses writes. The options `appendonly: false` and `save: ""` need less.
isGrave: {{ gt (mul $data 2) $volume }}
{{- end }}
{{- end }}
