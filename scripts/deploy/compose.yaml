# Three nodes on one machine, to try a cluster. Each of the ports 6379 to 6381 is a standalone server with all keys.
# The password is "secret", unless you set SESHAT_PASSWORD.
#   docker compose --file scripts/deploy/compose.yaml up
name: seshat

x-node: &node
  image: seshat
  pull_policy: never
  # A node uses half of this.
  mem_limit: ${SESHAT_MEMORY:-1g}
  restart: unless-stopped
  # With SQL, a node may need 55 s to stop.
  stop_grace_period: 60s
  environment:
    SESHAT_NODE_INTERNAL_ADDR: 0.0.0.0:7379
    # For clients in the same network: port 26379 is a Sentinel, and 6479 a Redis Cluster.
    SESHAT_CLIENT_SENTINEL_PORT_OFFSET: "20000"
    SESHAT_CLIENT_CLUSTER_PORT_OFFSET: "100"
    # For a Prometheus in the same network: the password also protects the metrics.
    SESHAT_ADMIN_HTTP_ADDR: 0.0.0.0:9090
    SESHAT_CLUSTER_INITIAL_MEMBERS: 1=seshat-1:7379,2=seshat-2:7379,3=seshat-3:7379
    # A node that has lost its volume replaces its former self.
    SESHAT_CLUSTER_AUTO_JOIN: "true"
    SESHAT_CLIENT_REQUIREPASS: ${SESHAT_PASSWORD:-secret}
    # Only containers of this file can reach the port for nodes.
    SESHAT_CLUSTER_SECRET: ${SESHAT_SECRET:-only-for-trials-on-one-machine}

services:
  seshat-1:
    <<: *node
    build: {context: ../.., dockerfile: scripts/deploy/Dockerfile}
    pull_policy: build
    hostname: seshat-1
    command: ["--id", "1"]
    ports: ["127.0.0.1:6379:6379"]
    volumes: ["data-1:/var/lib/seshat"]
  seshat-2:
    <<: *node
    hostname: seshat-2
    command: ["--id", "2"]
    ports: ["127.0.0.1:6380:6379"]
    volumes: ["data-2:/var/lib/seshat"]
  seshat-3:
    <<: *node
    hostname: seshat-3
    command: ["--id", "3"]
    ports: ["127.0.0.1:6381:6379"]
    volumes: ["data-3:/var/lib/seshat"]

volumes:
  data-1:
  data-2:
  data-3:
