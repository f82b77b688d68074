{{- $labels := include "larder.labels" (list . "node") }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "larder.name" $ }}-nodes
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
  annotations: {larder/chart: {{ quote .Chart.Name }}}
data:
  larder.conf: | {{- include "larder.conf" . | nindent 4 }}
{{- if not (include "larder.seesCluster" .) }}
---
# Nodes with and without TLS cannot form one cluster. This rendering cannot refuse such a change, so the API server does, and Argo CD
# stops at this wave.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "larder.name" $ }}-tls-mode
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
  annotations: {argocd.argoproj.io/sync-wave: "-1"}
immutable: true
data:
  tls: {{ ternary "off" "on" (empty .Values.tls.secret) | quote }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "larder.name" $ }}
  {{- include "larder.metadata" (list $ $labels) | nindent 2 }}
  annotations: {larder/chart: {{ quote .Chart.Name }}{{ if include "larder.hasWatch" . }}, larder/watched: "true"{{ end }}}
spec:
  # `larder cluster apply` sets `replicas`, because the slots must leave a pod before it stops.
  serviceName: {{ include "larder.name" $ }}-nodes
  # After a full restart no pod is ready before most keepers run.
  podManagementPolicy: Parallel
  {{- if not .Values.nodes.rollingUpdate }}
  # `apply` restarts the pods, because Kubernetes would stop one while another is down.
  updateStrategy: {type: OnDelete{{ if not (include "larder.seesCluster" .) }}, rollingUpdate: null{{ end }}}
  {{- else }}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  {{- end }}
  {{- if include "larder.hasHaproxy" . }}
  # HAProxy must know a new pod before that becomes the primary, and DNS caches usually last 30 seconds.
  minReadySeconds: 30
  {{- else }}
  minReadySeconds: 10
  {{- end }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "larder.podMetadata" (list . "node" (dict "checksum/config" (include "larder.conf" . | sha256sum))) | nindent 6 }}
    spec:
      {{- include "larder.pod" (list . .Values.nodes) | nindent 6 }}
      automountServiceAccountToken: false
      # A primary hands its slots to a replica on SIGTERM, and may then have to save all its data, at 10 MiB/s or more.
      {{- $bytes := dig "limits" "memory" "64Gi" (default dict .Values.nodes.resources) | include "larder.bytes" | int64 }}
      {{- if .Values.tier.enabled }}{{ $bytes = include "larder.bytes" .Values.tier.size | add $bytes }}{{ end }}
      terminationGracePeriodSeconds: {{ div $bytes 10485760 | add 120 }}
      affinity: {{ include "larder.affinity" . }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.zones.required }}
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      containers:
        - name: larder
          {{- include "larder.container" (list . .Values.nodes) | nindent 10 }}
          # A pod that has lost its volume is recognised by its name.
          args: [
            --cluster-announce-human-nodename, $(POD_NAME),
            --cluster-announce-hostname, $(POD_NAME).{{ include "larder.domain" . }},
            --cluster-announce-ip, $(POD_IP),
            --availability-zone, $(ZONE),
            --cluster-secret, $(CLUSTER_SECRET),
            --masterauth, $(LARDER_PASSWORD),
            --user, larder, "on", ">$(LARDER_PASSWORD)", "~*", "&*", "+@all"]
          env:
            {{- include "larder.nodesPassword" . | nindent 12 }}
            - name: CLUSTER_SECRET
              valueFrom:
                secretKeyRef: {name: {{ include "larder.nodesSecret" . }}, key: cluster-secret}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: LARDER_MACHINE
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            # Kubernetes 1.35 and later copy this label from the machine to the pod.
            - name: ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            {{- range $name, $port := include "larder.ports" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: bus, containerPort: 17000}
            - {name: http, containerPort: 8080}
          # /healthz also answers while the data is loading, so no startup probe is needed.
          livenessProbe:
            httpGet: {path: /healthz, port: 8080}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: "/readyz?member", port: 8080}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # The Service has to drop the pod before its ports close.
            preStop:
              sleep: {seconds: 5}
          volumeMounts:
            - {name: data, mountPath: /data}
            # For `larder import`.
            - {name: tmp, mountPath: /tmp}
            - {name: config, mountPath: /etc/larder, readOnly: true}
            {{- include "larder.tlsMount" . | nindent 12 }}
            {{- if .Values.tier.enabled }}
            - {name: tier, mountPath: /tier}
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
        {{- range .Values.extraContainers }}
        - {{ toJson . }}
        {{- end }}
      {{- with .Values.initContainers }}
      initContainers: {{ toJson . }}
      {{- end }}
      volumes:
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
        - {name: tmp, emptyDir: {}}
        - name: config
          configMap: {name: {{ include "larder.name" $ }}-nodes}
        {{- with .Values.tls.secret }}
        - name: tls
          secret: {secretName: {{ . }}}
        {{- end }}
        {{- if .Values.tier.enabled }}
        - name: tier
          ephemeral:
            volumeClaimTemplate:
              spec: {{- include "larder.claim" .Values.tier | nindent 16 }}
        {{- end }}
  {{- if not (include "larder.hasVolume" .) }}
        - {name: data, emptyDir: {}}
  {{- else }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec: {{- include "larder.claim" .Values.nodes.volume | nindent 8 }}
  {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "larder.name" $ }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
