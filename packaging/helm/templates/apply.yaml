{{- $name := printf "%s-apply" (include "larder.name" $) }}
{{- $labels := include "larder.labels" (list . "apply") }}
{{- $users := include "larder.users" . | fromYaml }}
{{- $declaration := include "larder.declaration" . | fromYaml | toPrettyJson }}
{{- $restarts := not .Values.nodes.rollingUpdate }}
{{- if not (include "larder.hasPassword" .) }}{{ $users = omit $users "default" }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
data:
  cluster.json: | {{- $declaration | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
  {{- if .Values.restoreFrom }}
  annotations: {{ toJson .Values.backup.serviceAccountAnnotations }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ include "larder.name" $ }}]
    verbs: [get, patch]
  - {apiGroups: [""], resources: [events], verbs: [create]}
  {{- if $restarts }}
  {{- $pods := list }}
  {{- $set := include "larder.name" . }}
  {{- range until (mul .Values.shards (add1 .Values.replicas) | int) }}{{ $pods = append $pods (printf "%s-%d" $set .) }}{{ end }}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $set }}], verbs: [get]}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ $labels) | nindent 2 }}
spec:
  replicas: 1
  # Two pods with different shapes would undo each other's work.
  strategy: {type: Recreate}
  # Resizing a large cache takes longer than the default of ten minutes.
  progressDeadlineSeconds: 86400
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      # A new declaration or node template gets a new pod, which turns ready once it is reached. `helm --wait` waits for that.
      {{- $nodes := include (print .Template.BasePath "/nodes.yaml") . }}
      {{- include "larder.podMetadata" (list . "apply" (dict "checksum/declaration" (print $declaration $nodes | sha256sum))) | nindent 6 }}
    spec:
      {{- include "larder.pod" (list . .Values.tools) | nindent 6 }}
      serviceAccountName: {{ $name }}
      # With a grace period, a pod on a dead machine would block its successors for good. Every step is safe to interrupt.
      terminationGracePeriodSeconds: 0
      containers:
        - name: apply
          {{- include "larder.container" (list . .Values.tools) | nindent 10 }}
          command: [/usr/bin/larder, cluster, apply, --watch, --yes]
          args:
            - --file=/declaration/cluster.json
            - --ready-at=[$(POD_IP)]:8080
            - --user=larder
            {{- if $restarts }}
            - --restart-pods
            {{- end }}
            {{- include "larder.tlsArgs" . | nindent 12 }}
          env:
            {{- include "larder.nodesPassword" . | nindent 12 }}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            # A refused change becomes an event of this pod.
            - name: LARDER_POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: LARDER_POD_UID
              valueFrom:
                fieldRef: {fieldPath: metadata.uid}
          {{- if .Values.restoreFrom }}
          {{- include "larder.storeEnv" . | nindent 10 }}
          {{- end }}
          readinessProbe:
            tcpSocket: {port: 8080}
            periodSeconds: 2
            # Helm does not wait for the pods of an `OnDelete` StatefulSet. The nodes' own probes need one more period after
            # the cluster has formed, and the Service leads to no pod until then.
            successThreshold: 3
          volumeMounts:
            - {name: declaration, mountPath: /declaration, readOnly: true}
            {{- range $user, $_ := $users }}
            - {name: user-{{ $user }}, mountPath: /users/{{ $user }}, readOnly: true}
            {{- end }}
            {{- if .Values.monitoring.enabled }}
            - {name: user-metrics, mountPath: /users/metrics, readOnly: true}
            {{- end }}
            {{- include "larder.tlsMount" . | nindent 12 }}
            {{- if .Values.restoreFrom }}
            {{- include "larder.storeMounts" . | nindent 12 }}
            {{- end }}
      volumes:
        - name: declaration
          configMap: {name: {{ $name }}}
        {{- range $user, $about := $users }}
        - name: user-{{ $user }}
          secret: {secretName: {{ $about.existingSecret }}}
        {{- end }}
        {{- if .Values.monitoring.enabled }}
        - name: user-metrics
          secret:
            secretName: {{ include "larder.nodesSecret" . }}
            items: [{key: metrics-password, path: password}]
        {{- end }}
        {{- include "larder.caVolume" . | nindent 8 }}
        {{- if .Values.restoreFrom }}
        {{- include "larder.storeVolumes" . | nindent 8 }}
        {{- end }}
