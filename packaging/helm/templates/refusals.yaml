{{- /* What the schema cannot express. Helm stops here before it changes anything. */}}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" .Release.Name) }}
{{- fail "The release's name becomes a host name. Begin it with a letter, and use at most 45 letters, digits and dashes." }}
{{- end }}
{{- if not (kindIs "string" (printf "name: %s" .Release.Name | fromYaml).name) }}
{{- fail "YAML takes the release's name for a boolean or for null. Choose another name." }}
{{- end }}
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
{{- with lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-nodes" .Release.Name) }}
{{- if eq (contains "\ntls-cluster yes" (index .data "larder.conf")) (empty $.Values.tls.secret) }}
{{- fail "Nodes with and without TLS cannot form one cluster. Keep tls.secret, or install a new release and copy the data." }}
{{- end }}
{{- end }}
