# The recommended shape on one machine: one shard on three nodes, behind the proxy. docs/start/ci-and-compose.md explains how to use it.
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
    image: larder
    pull_policy: never
    restart: unless-stopped
    # The containers' network does not leave this machine.
    entrypoint: [/usr/bin/larder, proxy, --bind, 0.0.0.0, --allow-plain-text, --dir, /data]
    command: ["larder-1:7000", "larder-2:7000", "larder-3:7000"]
    environment: *environment
    ports:
      - "127.0.0.1:6379:6379"
      - "127.0.0.1:6380:6380"

  # Each node has the status page.
  larder-1:
    <<: *node
    volumes: ["data-1:/data"]
    ports: ["127.0.0.1:8080:8080"]
  larder-2:
    <<: *node
    volumes: ["data-2:/data"]
    ports: ["127.0.0.1:8081:8080"]
  larder-3:
    <<: *node
    volumes: ["data-3:/data"]
    ports: ["127.0.0.1:8082:8080"]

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

volumes:
  data-1:
  data-2:
  data-3:
