# docs/operate/kubernetes.md explains the chart.

# Changing the values from here to `options` restarts no node.

shards: 1
# The databases that stay whole on one shard, such as [0], for job queues and other programs that need that. Set it before a second
# shard, because a later change needs the database empty. null leaves the cluster's list as it is.
unshardedDatabases: null
# Replicas of each shard. Failover needs one, and three nodes in all.
replicas: 2
# Acknowledges a write only when every in-sync replica has it.
noLoss: false
# The next six are consents. Each is a list of what it covers, and the refusal of a change names the entry that it needs.
# Rebuilds a shard without its keys if all its pods return with empty volumes, or lets a change switch off `noLoss` or the AOF.
#   ["appendonly=no"]
acceptLoss: []
# Lets a change evict keys that `noeviction`, a `volatile-` policy or a kept group protects now.
#   ["maxmemory-policy=allkeys-adaptive"]
allowEviction: []
# Lets a change remove a user's password, or switch off an option that keeps strangers out.
allowOpenAccess: []
# Lets the cluster grow beyond one shard although recent requests would then get CROSSSLOT.
allowCrossslot: []
# Lets a shard get a replica that is too small for its primary, as when one upgrade adds pods and lowers their memory.
allowSmallReplica: []
# Retires a password that has leaked although clients still use it, and closes them.
#   ["user=default"]
closeHolders: []

auth:
  # false: the default user needs no password. A change restarts the nodes.
  enabled: true
  # A Secret with the default user's `password`, and optionally a `previous` one. Empty: the chart generates one.
  existingSecret: ""
  # With @admin, an application could read the nodes' own password, and with MIGRATE it could send keys to any address.
  # Spring Session needs the last rule.
  rules: "on ~* &* +@all -@admin -migrate +role +client|list +config|get|notify-keyspace-events"

# Further users, each with a Secret like the one above:
#   shop: {rules: "on ~shop:* +@all -@dangerous +info +role max-rate=5000", existingSecret: shop-login}
users: {}

# The user oncall, who sees all lists of the status page but no value. An entry of that name in `users` replaces it.
oncall:
  enabled: true
  # A Secret like the one above. Empty: the chart generates NAME-oncall, but leaves the user out if nodes.existingSecret is set.
  existingSecret: ""

# Options that can change while the nodes run. They override the chart's own: `maxmemory 70%`, `maxmemory-policy volatile-adaptive`,
# `appendonly yes` and `cluster-node-timeout 3000`.
options: {}

# Key groups to add to the cluster's. An entry with the name of a present group, such as `jobs` or `sessions`, replaces that group.
#   {rails: "db=2 evict", carts: "prefix=cart: keep"}
keyGroups: {}
# The names of groups to remove. A group that only leaves `keyGroups` stays.
removeKeyGroups: []

image:
  # The name under which you have pushed the image.
  repository: larder
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

nodes:
  # A Secret with `password` for the user larder, as which nodes and tools log in, and `cluster-secret`. For `monitoring` it also
  # needs `metrics-user` with the value "metrics", and `metrics-password`. Empty: the chart generates one. The first two keys
  # must not change.
  existingSecret: ""
  # Further lines of larder.conf, for options that are read only at the start.
  config: ""
  resources:
    requests: {cpu: "1", memory: 2Gi}
    limits: {memory: 2Gi}
  # Keepers need a volume even with `appendonly no`. Kubernetes allows no later change of these two values. The size must
  # hold three copies of `maxmemory` and the tier for the AOF, and two more if the option `save` has save points.
  volume: {size: 8Gi, storageClass: ""}
  annotations: {}
  labels: {}
  # true: Kubernetes restarts the pods in place of `apply`, even while one is down.
  rollingUpdate: false
  nodeSelector: {}
  tolerations: []

persistence:
  # false: a cache in memory only, without volumes. It serves again by itself after any outage, but is empty once all pods of a
  # shard have stopped. It needs no `acceptLoss` for that, and cannot change later.
  enabled: true
# Installs even if the volume or the memory limit is too small for a full cache.
skipSizeCheck: false

# soft: nodes share a machine only if no other has room. hard: never, so each pod needs a machine of its own.
podAntiAffinityPreset: soft

zones:
  # true: pods wait for an even spread, and a size that would not survive the loss of a zone is refused.
  # false: an even spread is preferred, and such a size gets a warning.
  required: false

reader:
  enabled: true
sentinel:
  enabled: false
  name: mymaster
  # Answers look-ups without a login, for clients that have no Sentinel password.
  anonymous: false
memcached:
  enabled: false

# Runs `larder proxy` on each machine. The Service RELEASE-proxy leads a pod to the proxy of its own machine, on the ports 6379 and 6380.
proxy:
  enabled: false
  # A Secret like that of `auth`, for the user larder-proxy. Empty: the chart generates NAME-proxy.
  existingSecret: ""
  # A Secret with tls.crt and tls.key, for TLS between pods and their proxy. The certificate must list RELEASE-proxy.NAMESPACE.svc.
  tlsSecret: ""
  # Accepts plain text on that way, which stays within a machine, although `tls.secret` is set.
  allowPlainText: false
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 512Mi}
  # A pod on a machine without a proxy cannot use the Service.
  nodeSelector: {}
  tolerations: [{operator: Exists}]
  annotations: {}
  labels: {}

# The Service RELEASE-haproxy. Its port 6379 leads to the primary, and 6380 to a node in the client's zone. With TLS, the certificate
# must list RELEASE-haproxy.NAMESPACE.svc.
haproxy:
  # A change restarts the nodes.
  enabled: false
  # HAProxy 2.6 or later.
  image: haproxy:3.2
  # At least one for each zone.
  replicas: 3
  resources:
    requests: {cpu: 100m, memory: 128Mi}
  nodeSelector: {}
  tolerations: []
  annotations: {}
  labels: {}

# Two small pods take the pods of a lost machine out of the Services within seconds, for which Kubernetes needs about 50 s. They may
# list pods and patch the nodes' pods, and with HAProxy all pods of the namespace. They run only for a shape with failover.
watch:
  enabled: true

# TLS on all ports and between the nodes. It cannot be switched on or off after the installation.
tls:
  # A Secret with tls.crt, tls.key and ca.crt. The certificate must serve for servers and clients, and list
  # RELEASE.NAMESPACE.svc and *.RELEASE-nodes.NAMESPACE.svc.
  secret: ""
  # Lets cert-manager fill that Secret, for example {kind: ClusterIssuer, name: internal-ca}.
  issuerRef: {}

# Moves cold values to a further volume, which lasts as long as its pod.
tier:
  enabled: false
  size: 32Gi
  storageClass: ""

backup:
  # s3://BUCKET/PATH, or a folder below /backups. Empty: no backups.
  to: ""
  # In UTC.
  schedule: "0 3 * * *"
  keep: 7
  # The remaining values also serve `restoreFrom`.
  # A Secret with the store's variables, such as AWS_REGION and AWS_ACCESS_KEY_ID.
  envSecret: ""
  # A ConfigMap with ca.crt. An HTTPS store with a private CA needs it. The image has the public CAs.
  caConfigMap: ""
  # For a cloud identity of the service accounts RELEASE-backup and RELEASE-apply, such as eks.amazonaws.com/role-arn.
  serviceAccountAnnotations: {}
  # A PersistentVolumeClaim to mount at /backups. Unless it is ReadWriteMany, clear `restoreFrom` after the restore to release it.
  claim: ""

# A backup that fills a new cluster before applications can log in. An existing cluster is left as it is.
restoreFrom: ""

# Two pods of `larder follow`, which invalidate cached values from PostgreSQL's commit log.
follow:
  # postgres://USER@HOST:PORT/DATABASE, without a password. Empty: no follower.
  url: ""
  # A Secret with `database-password`, and with `password` and optionally `previous` for Larder's user larder-follow.
  # It is mounted at /database, so with a further key ca.crt the URL can end in ?sslrootcert=/database/ca.crt.
  existingSecret: ""
  # Further arguments, such as --name=shop.
  args: []

# A ServiceMonitor and the alert rules, for the Prometheus operator.
monitoring:
  enabled: false
  labels: {}

# Closes the cluster bus to other pods, and all other ports to other namespaces.
networkPolicy:
  enabled: true
  # The peers that may reach the client ports and /metrics. Empty: the pods of this namespace. A list replaces that default:
  #   [{podSelector: {}}, {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  from: []

# The pods of `larder cluster apply`, the watch, the followers, backups and `helm test`.
tools:
  # Backups and restores hold a few copies of the largest key.
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 1Gi}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  annotations: {}
  labels: {}

# The Service is called RELEASE, or RELEASE-ALIAS in a dependency. These make it RELEASE-NAME, or any name. A later change
# would replace the cluster with an empty one, so Helm refuses it. Argo CD cannot, and a dependency needs one of them there.
nameOverride: ""
fullnameOverride: ""
# For the names in cert-manager's certificate, and for HAProxy's DNS queries.
clusterDomain: cluster.local
# From outside Kubernetes, use the ports 6379, 6380 and 11211. The others send clients to single pods.
service:
  # Empty: ClusterIP.
  type: ""
  annotations: {}
  loadBalancerSourceRanges: []
  # ClientIP keeps the connections of a pod on one node, so that they fail together. Empty: ClientIP for the type ClusterIP.
  sessionAffinity: ""

# For all objects.
commonLabels: {}

# For all pods. The security contexts add to those of the restricted standard. On OpenShift, set the three IDs to null.
podLabels: {}
podAnnotations: {}
priorityClassName: ""
podSecurityContext: {runAsUser: 999, runAsGroup: 999, fsGroup: 999}
securityContext: {}

# For the nodes' pods.
affinity: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
extraContainers: []
initContainers: []
