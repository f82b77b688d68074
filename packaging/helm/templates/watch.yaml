{{- /* The watch's service account and its rights. Takes a list of the root context, their name, and their annotations. */}}
{{- define "larder.watchAccount" -}}
{{- $root := index . 0 }}
{{- $name := index . 1 }}
{{- $metadata := printf "name: %s\n%s\nannotations: %s" $name (include "larder.metadata" (list $root "")) (index . 2 | toJson) -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - apiGroups: [""]
    resources: [pods]
    verbs: [patch]
    {{- /* The names of HAProxy's pods are random. Those of the nodes are rounded up, for the pods that have yet to leave. */}}
    {{- if not (include "larder.hasHaproxy" $root) }}
    {{- $pods := list }}
    {{- range until (div (mul $root.Values.shards (add1 $root.Values.replicas)) 32 | add1 | mul 32 | int) }}
    {{- $pods = append $pods (printf "%s-%d" (include "larder.name" $root) .) }}
    {{- end }}
    resourceNames: {{ toJson $pods }}
    {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $root.Release.Namespace }}}
{{- end }}

{{- if include "larder.hasWatch" . }}
{{- $name := printf "%s-watch" (include "larder.name" .) }}
{{- $labels := include "larder.labels" (list . "watch") }}
{{- $affinity := .Values.tools.affinity | default dict | deepCopy }}
{{- $apart := $affinity.podAntiAffinity | default dict }}
{{- $terms := $apart.preferredDuringSchedulingIgnoredDuringExecution | default list }}
{{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
{{- $term := dict "topologyKey" . "labelSelector" (dict "matchLabels" (fromYaml $labels)) }}
{{- $terms = append $terms (dict "weight" 100 "podAffinityTerm" $term) }}
{{- end }}
{{- $_ := set $apart "preferredDuringSchedulingIgnoredDuringExecution" $terms | set $affinity "podAntiAffinity" }}
{{ include "larder.watchAccount" (list . $name dict) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ $labels) | nindent 2 }}
spec:
  # Either pod does the whole work, so the loss of one machine leaves one.
  replicas: 2
  # An old pod leaves first, so that its successor can take its machine.
  strategy:
    rollingUpdate: {maxSurge: 0, maxUnavailable: 1}
  # A pod that exits at once, as with a wrong image, must not replace the last working one.
  minReadySeconds: 5
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "larder.podMetadata" (list . "watch" dict) | nindent 6 }}
    spec:
      {{- include "larder.pod" (list . (set (deepCopy .Values.tools) "affinity" $affinity)) | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
        - name: watch
          {{- include "larder.container" (list . .Values.tools) | nindent 10 }}
          command: [/usr/bin/larder, cluster, watch-pods]
          args: [{{ include "larder.name" . | quote }}]

{{- /* Running pods must have the label before the Service asks for it. Without a look-up, that may always be necessary. */}}
{{- $service := lookup "v1" "Service" .Release.Namespace (include "larder.name" .) }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "larder.name" .) }}
{{- $isUnlabelled := and (dig "status" "readyReplicas" 0 $set) (not (dig "spec" "selector" "larder/reachable" "" $service)) }}
{{- if or $isUnlabelled (not (include "larder.seesCluster" .)) }}
{{- $name := printf "%s-label" (include "larder.name" .) }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
---
{{ include "larder.watchAccount" (list . $name $hook) }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
  annotations: {{ merge (dict "helm.sh/hook-weight" "1") $hook | toJson }}
spec:
  backoffLimit: 3
  template:
    metadata:
      {{- include "larder.podMetadata" (list . "label" dict) | nindent 6 }}
    spec:
      {{- include "larder.pod" (list . .Values.tools) | nindent 6 }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      containers:
        - name: label
          {{- include "larder.container" (list . .Values.tools) | nindent 10 }}
          command: [/usr/bin/larder, cluster, watch-pods]
          args: [{{ include "larder.name" . | quote }}, --once]
{{- end }}
{{- end }}
