# Standalone mode, in which the cluster looks like one Redis server with Sentinel.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target: { kind: Service }
    patch: |-
      - { op: add, path: /spec/ports/-, value: { name: sentinel, port: 26379 } }
  - target: { kind: StatefulSet }
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/ports/-
        value: { name: sentinel, containerPort: 26379 }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: RKV_REDIS__MODE, value: standalone }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: RKV_LISTEN__SENTINEL, value: "[::]:26379" }
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: RKV_ADVERTISE__SENTINEL, value: "$(POD).rkv-nodes.$(NAMESPACE).svc:26379" }
