# One small pod without a volume, a password or failover.
replicas: 0
auth: {enabled: false}
persistence: {enabled: false}
nodes:
  config: workers 1
  resources:
    requests: {cpu: 50m, memory: 256Mi}
    limits: {memory: 256Mi}
