# Added to compose.yaml, this makes the nodes look like one Redis server with Sentinel.
# See ../PACKAGES.md.

x-standalone: &standalone
  RKV_REDIS__MODE: standalone
  RKV_LISTEN__SENTINEL: "[::]:26379"

services:
  node1:
    environment:
      <<: *standalone
      RKV_ADVERTISE__SENTINEL: node1:26379

  node2:
    environment:
      <<: *standalone
      RKV_ADVERTISE__SENTINEL: node2:26379

  node3:
    environment:
      <<: *standalone
      RKV_ADVERTISE__SENTINEL: node3:26379
