{{- $name := printf "%s-apply" .Release.Name }}
{{- $labels := include "larder.labels" (list . "apply") }}
{{- $users := include "larder.users" . | fromYaml }}
{{- $declaration := include "larder.declaration" . | fromYaml | toPrettyJson }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
data:
  cluster.json: | {{- $declaration | nindent 4 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- if .Values.restoreFrom }}
  annotations: {{ toJson .Values.backup.serviceAccountAnnotations }}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ .Release.Name }}]
    verbs: [get, patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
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
      labels: {{- $labels | nindent 8 }}
      annotations:
        # A new declaration gets a new pod, which turns ready once it is reached. `helm --wait` waits for that.
        checksum/declaration: {{ sha256sum $declaration | quote }}
    spec:
      {{- include "larder.pod" (list . .Values.tools) | nindent 6 }}
      serviceAccountName: {{ $name }}
      containers:
        - name: apply
          {{- include "larder.container" (list . .Values.tools) | nindent 10 }}
          command: [/usr/bin/larder, cluster, apply, --watch, --yes]
          args:
            - --file=/declaration/cluster.json
            - --ready-at=[$(POD_IP)]:8080
            - --user=larder
            {{- include "larder.tlsArgs" . | nindent 12 }}
          env:
            {{- include "larder.nodesPassword" . | nindent 12 }}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
          {{- if .Values.restoreFrom }}
          {{- include "larder.storeEnv" . | nindent 10 }}
          {{- end }}
          readinessProbe:
            tcpSocket: {port: 8080}
            periodSeconds: 2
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
