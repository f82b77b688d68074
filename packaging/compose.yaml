# A Larder cluster of three shards with one replica each, on one machine. It publishes no port.
# Plain clients connect to larder-nodes:6380, and cluster clients to larder-nodes:6379. These are not the usual numbers.
# To resize it, change the nodes and the numbers of `apply`. Delete a node's service only after `apply` has removed the node.
# It needs the variables LARDER_PASSWORD and LARDER_CLUSTER_SECRET, and builds the image if that is missing.
name: larder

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
    - "sessions prefix=session: prefix=:1:django.contrib.sessions keep"
    - --forward-port
    - "6380"
    - --http-port
    - "8080"
  environment: *environment
  networks:
    default:
      # All nodes share this name, and use it to find each other.
      aliases: [larder-nodes]
  healthcheck:
    test: [CMD, /usr/bin/larder, cli, PING]
    interval: 2s
    timeout: 5s
    retries: 5
    start_period: 5m
  restart: unless-stopped
  stop_grace_period: 2m

services:
  larder-1:
    <<: *node
    volumes: ["data-1:/data"]
  larder-2:
    <<: *node
    volumes: ["data-2:/data"]
  larder-3:
    <<: *node
    volumes: ["data-3:/data"]
  larder-4:
    <<: *node
    volumes: ["data-4:/data"]
  larder-5:
    <<: *node
    volumes: ["data-5:/data"]
  larder-6:
    <<: *node
    volumes: ["data-6:/data"]

  # Forms the cluster, and keeps it in this shape. It removes members that its command does not name.
  apply:
    image: larder
    pull_policy: never
    # For all services. Several builds of one name would collide.
    build: ..
    restart: unless-stopped
    entrypoint: [/usr/bin/larder, cluster, apply, --shards, "3", --replicas, "1", --watch, --yes]
    command: ["larder-1:6379", "larder-2:6379", "larder-3:6379", "larder-4:6379", "larder-5:6379", "larder-6:6379"]
    environment: *environment

volumes:
  data-1:
  data-2:
  data-3:
  data-4:
  data-5:
  data-6:
