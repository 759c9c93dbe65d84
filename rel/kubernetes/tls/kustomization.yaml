# Requires TLS from Redis, Sentinel and HTTP clients. The secret rkv-tls must have tls.crt, tls.key
# and ca.crt, as cert-manager writes them.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: patch.yaml
