# Your settings for the cluster of rkv.yaml. Apply them with `kubectl apply -k`; see ../PACKAGES.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [rkv.yaml]
images:
  - { name: rkv, newName: rkv, newTag: latest }
# Scale here: the next apply would undo `kubectl scale`, and stop nodes that still have data.
# To create a cluster with more than five pods, also raise RKV_CLUSTER__EXPECT in rkv.yaml.
replicas:
  - { name: rkv, count: 3 }
# Any of standalone, tls and client-certificates, which needs tls.
components: []
