# The recommended shape on one machine: one shard on three nodes, behind HAProxy. docs/start/ci-and-compose.md explains how to use it.
# It needs the variables LARDER_PASSWORD and LARDER_CLUSTER_SECRET, and builds the image if that is missing.
name: larder-recommended

x-environment: &environment
  # `larder cli` and `larder cluster` read this variable.
  LARDER_PASSWORD: ${LARDER_PASSWORD:?set it to a password}

x-node: &node
  image: larder
  # The name is local. In a public registry it could belong to anyone.
  pull_policy: never
  command:
    - --cluster-enabled
    - "yes"
    - --cluster-node-timeout
    - "3000"
    - --cluster-seeds
    - larder-nodes
    - --cluster-secret
    - ${LARDER_CLUSTER_SECRET:?set it to a long random text}
    - --acl-filter-listings
    - "yes"
    - --requirepass
    - ${LARDER_PASSWORD}
    - --masterauth
    - ${LARDER_PASSWORD}
    - --appendonly
    - "yes"
    - --aof-rely-on-replicas
    - "yes"
    - --save
    - ""
    - --cluster-databases
    - "16"
    - --cluster-require-full-coverage
    - "no"
    # A share of the container's limit. Add `mem_limit` above, or each node takes the whole machine for its own.
    - --maxmemory
    - 70%
    - --maxmemory-policy
    - volatile-adaptive
    - --key-groups
    - "jobs prefix=bull: keep"
    - --key-groups
    - "sessions prefix=session: prefix=:1:django.contrib.sessions keep=50%"
    - --memcached-evict-items
    - "yes"
    - --port
    - "7000"
    - --forward-port
    - "6379"
    - --reader-port
    - "6380"
    - --sentinel-port
    - "26379"
    - --sentinel-anonymous
    - "yes"
    - --forward-follow-primary
    - "yes"
    - --http-port
    - "8080"
  environment: *environment
  networks:
    default:
      # All nodes share this name, and use it to find each other.
      aliases: [larder-nodes]
  healthcheck:
    test: [CMD, /usr/bin/larder, cli, -p, "7000", PING]
    interval: 2s
    timeout: 5s
    retries: 5
    start_period: 5m
  restart: unless-stopped
  stop_grace_period: 2m

services:
  # Applications connect to larder:6379, or on this machine to localhost:6379.
  larder:
    image: haproxy:3.2
    restart: unless-stopped
    ports:
      - "127.0.0.1:6379:6379"
      - "127.0.0.1:6380:6380"
      - "127.0.0.1:8080:8080"
    configs:
      - source: haproxy
        target: /usr/local/etc/haproxy/haproxy.cfg

  larder-1:
    <<: *node
    volumes: ["data-1:/data"]
  larder-2:
    <<: *node
    volumes: ["data-2:/data"]
  larder-3:
    <<: *node
    volumes: ["data-3:/data"]

  # Forms the cluster, and keeps it in this shape. It removes members that its command does not name.
  apply:
    image: larder
    pull_policy: never
    # For all services. Several builds of one name would collide.
    build: ..
    restart: unless-stopped
    entrypoint: [/usr/bin/larder, cluster, apply, --shards, "1", --replicas, "2", --watch, --yes]
    command: ["larder-1:7000", "larder-2:7000", "larder-3:7000"]
    environment: *environment

configs:
  # The rules of recommended/haproxy.cfg, for nodes whose addresses change.
  haproxy:
    content: |
      global
          max-spread-checks 1
          hard-stop-after 5s

      resolvers containers
          parse-resolv-conf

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
          default-server resolvers containers resolve-prefer ipv4 init-addr none
          default-server check port 8080 inter 500 on-marked-down shutdown-sessions

      listen larder
          bind :6379
          tcp-request inspect-delay 2s
          tcp-request content accept if { nbsrv(larder) gt 0 } || WAIT_END
          option httpchk GET /readyz?primary
          server-template n 3 larder-nodes:6379 rise 1 fastinter 1000 fall 3

      listen readers
          bind :6380
          option httpchk GET /readyz?forwarding
          server-template n 3 larder-nodes:6380 fall 3

      listen status-page
          bind :8080
          option httpchk GET /healthz
          server-template n 3 larder-nodes:8080

volumes:
  data-1:
  data-2:
  data-3:
