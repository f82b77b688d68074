{{- define "larder.haproxyServers" -}}
default-server resolvers cluster resolve-prefer ipv4 init-addr none
default-server check port 8080 inter 500 on-marked-down shutdown-sessions
.if version_atleast(3.1)
# A new pod gets no connection before its first check.
default-server init-state down
.endif
{{- end }}

{{- /* The rules of packaging/recommended/haproxy.cfg, for nodes whose addresses and zones are known only at run time. */}}
{{- define "larder.haproxyConf" -}}
{{- /* Rounded up, because a change of this file restarts HAProxy. */ -}}
{{- $count := div (mul .Values.shards (add1 .Values.replicas)) 64 | add1 | mul 64 -}}
{{- $nodes := printf "server-template n %d %s.%s" $count (include "larder.domain" .) (.Values.clusterDomain | default "cluster.local") -}}
global
    max-spread-checks 1
    # HAProxy sizes its tables by the limit of open files, which is huge in some container runtimes.
    fd-hard-limit 50000
    # A stopping HAProxy runs no checks.
    hard-stop-after 5s

resolvers cluster
    parse-resolv-conf
    accepted_payload_size 65535
    # Keep the known nodes while DNS is down.
    hold timeout 24d
    hold refused 24d
    hold other 24d

defaults
    mode tcp
    timeout client 24d
    timeout server 24d
    option tcpka
    timeout connect 500
    retries 10
    option redispatch 1
    balance hash uuid()
    hash-type consistent

frontend probe
    bind "${POD_IP}:8080"
    mode http
    timeout client 5s
    monitor-uri /readyz
    monitor fail if { nbsrv(larder) eq 0 }

listen larder
    bind "${POD_IP}:6379"
    tcp-request inspect-delay 2s
    tcp-request content accept if { nbsrv(larder) gt 0 } || WAIT_END
    option httpchk GET /readyz?primary
    {{- include "larder.haproxyServers" . | nindent 4 }}
    {{ $nodes }}:6379 rise 1 fastinter 1000 fall 3
{{- if (include "larder.ports" . | fromYaml).reader }}

listen readers
    bind "${POD_IP}:6380"
    option httpchk GET "/readyz?zone=$ZONE"
    timeout connect 100
    retries 50
    server elsewhere abns@all-zones backup
    {{- include "larder.haproxyServers" . | nindent 4 }}
    {{ $nodes }}:6380 fastinter 50ms fall 3 on-marked-up shutdown-backup-sessions

listen all-zones
    bind abns@all-zones
    option httpchk GET /readyz?forwarding
    {{- include "larder.haproxyServers" . | nindent 4 }}
    {{ $nodes }}:6380 fall 3
{{- end }}
{{- end }}

{{- if include "larder.hasHaproxy" . }}
{{- $name := printf "%s-haproxy" (include "larder.name" .) }}
{{- $labels := include "larder.labels" (list . "haproxy") }}
{{- $ports := pick (include "larder.ports" . | fromYaml) "forward" "reader" }}
{{- $values := .Values.haproxy }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
data:
  haproxy.cfg: | {{- include "larder.haproxyConf" . | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
spec:
  # The connections of one pod fail together.
  sessionAffinity: ClientIP
  trafficDistribution: PreferClose
  selector: {{- include "larder.selector" (list . "haproxy") | nindent 4 }}
  ports:
    {{- range $name, $port := $ports }}
    - {name: {{ $name }}, port: {{ $port }}}
    {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ $labels) | nindent 2 }}
spec:
  replicas: {{ $values.replicas }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      {{- include "larder.podMetadata" (list . "haproxy" (dict "checksum/config" (include "larder.haproxyConf" . | sha256sum))) | nindent 6 }}
    spec:
      {{- include "larder.pod" (list . $values) | nindent 6 }}
      automountServiceAccountToken: false
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- $labels | nindent 20 }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ ternary "DoNotSchedule" "ScheduleAnyway" .Values.zones.required }}
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      containers:
        - name: haproxy
          {{- include "larder.container" (list . $values) | nindent 10 }}
          command: [haproxy]
          args: [-db, -f, /etc/haproxy/haproxy.cfg]
          env:
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: ZONE
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}
          ports:
            {{- range $name, $port := $ports }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
          livenessProbe:
            tcpSocket: {port: 8080}
            timeoutSeconds: 5
          # A pod becomes ready when it has found a primary, and stays ready through a failover.
          readinessProbe:
            httpGet: {path: /readyz, port: 8080}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 15
          lifecycle:
            preStop:
              sleep: {seconds: 5}
          volumeMounts:
            - {name: config, mountPath: /etc/haproxy, readOnly: true}
      volumes:
        - name: config
          configMap: {name: {{ $name }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
{{- if .Values.networkPolicy.enabled }}
---
# The nodes admit these pods, so these pods must admit only the nodes' clients.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  {{- include "larder.metadata" (list $ "") | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{- $labels | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        {{- range $ports }}
        - port: {{ . }}
        {{- end }}
      from: {{- include "larder.clients" . | nindent 8 }}
    - ports:
        - port: 8080
      from:
        - podSelector:
            matchLabels: {{- include "larder.labels" (list . "watch") | nindent 14 }}
{{- end }}
{{- end }}
