# A three-node cluster. It needs four files in secrets/; ../PACKAGES.md shows how to create them.
name: rkv

x-image: &image
  image: rkv
  build:
    context: ../..
    dockerfile: rel/container/Containerfile
  secrets: [cluster, client, redis, http]

x-node: &node
  <<: *image
  # Unlike on-failure, this also starts the node after a reboot of the host.
  restart: unless-stopped
  # Twice RKV_LIMITS__MEMORY_BUDGET_BYTES; see "Size the memory" in ../OPERATING.md.
  mem_limit: 2g
  # A stopping node finishes its requests and transfers its Raft leaderships.
  stop_grace_period: 60s

x-settings: &settings
  RKV_CLUSTER__SEEDS: node1:7379,node2:7379,node3:7379
  # The three nodes form their cluster at the first start.
  RKV_CLUSTER__EXPECT: "3"
  RKV_CLUSTER__SECRET_FILE: /run/secrets/cluster
  RKV_CLUSTER__CLIENT_SECRET_FILE: /run/secrets/client
  RKV_REDIS__PASSWORD_FILE: /run/secrets/redis
  RKV_HTTP__TOKEN_FILE: /run/secrets/http
  RKV_LISTEN__REDIS: "[::]:6379"
  RKV_LISTEN__PEER: "[::]:7379"
  RKV_LISTEN__HTTP: "[::]:8098"
  RKV_LIMITS__MEMORY_BUDGET_BYTES: 1GiB

services:
  node1:
    <<: *node
    hostname: node1
    environment:
      <<: *settings
      RKV_ADVERTISE__REDIS: node1:6379
      RKV_ADVERTISE__PEER: node1:7379
      RKV_ADVERTISE__HTTP: node1:8098
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:8098:8098"]
    volumes: ["node1:/var/lib/rkv"]

  node2:
    <<: *node
    hostname: node2
    environment:
      <<: *settings
      RKV_ADVERTISE__REDIS: node2:6379
      RKV_ADVERTISE__PEER: node2:7379
      RKV_ADVERTISE__HTTP: node2:8098
    ports: ["127.0.0.1:6479:6379", "127.0.0.1:8198:8098"]
    volumes: ["node2:/var/lib/rkv"]

  node3:
    <<: *node
    hostname: node3
    environment:
      <<: *settings
      RKV_ADVERTISE__REDIS: node3:6379
      RKV_ADVERTISE__PEER: node3:7379
      RKV_ADVERTISE__HTTP: node3:8098
    ports: ["127.0.0.1:6579:6379", "127.0.0.1:8298:8098"]
    volumes: ["node3:/var/lib/rkv"]

  # Started by `docker compose run --rm backup`. Keeps the latest seven backups.
  backup:
    <<: *image
    profiles: [backup]
    entrypoint: []
    command: [rkv-backup, /var/backups/rkv, "7", "node1:8098", "node2:8098", "node3:8098"]
    environment:
      RKV_HTTP__TOKEN_FILE: /run/secrets/http
      RKV_NODE: node1:8098
    volumes: ["backups:/var/backups/rkv"]
    healthcheck:
      disable: true

secrets:
  cluster:
    file: secrets/cluster
  client:
    file: secrets/client
  redis:
    file: secrets/redis
  http:
    file: secrets/http

volumes:
  node1:
  node2:
  node3:
  backups:
