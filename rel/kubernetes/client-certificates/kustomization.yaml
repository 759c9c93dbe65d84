# In addition to the component tls, requires a certificate of ca.crt from every client. The kubelet
# has none, so the probes run inside the container.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: rkv
      spec:
        template:
          spec:
            containers:
              - name: rkv
                env:
                  - { name: RKV_TLS__AUTH_CLIENTS, value: "yes" }
                startupProbe: { httpGet: null, exec: { command: [rkv-is-live] } }
                livenessProbe: { httpGet: null, exec: { command: [rkv-is-live] } }
                readinessProbe: { httpGet: null, exec: { command: [rkv-is-ready] } }
