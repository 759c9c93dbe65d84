# Added to compose.yaml, this requires TLS from Redis, Sentinel and HTTP clients. It needs a
# certificate in secrets/tls/; see ../PACKAGES.md.

x-tls: &tls
  environment:
    RKV_TLS__CERT_FILE: /etc/rkv/tls/tls.crt
    RKV_TLS__KEY_FILE: /etc/rkv/tls/tls.key
    RKV_TLS__CA_FILE: /etc/rkv/tls/ca.crt
    # With "yes", clients also need a certificate of that CA.
    RKV_TLS__AUTH_CLIENTS: "${TLS_AUTH_CLIENTS:-no}"
  # A mounted directory, unlike a secret, shows files that were replaced by a renewal.
  volumes: ["./secrets/tls:/etc/rkv/tls:ro"]

services:
  node1: *tls
  node2: *tls
  node3: *tls
  backup: *tls
