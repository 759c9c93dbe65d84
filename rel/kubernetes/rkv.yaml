# A three-node cluster in the current namespace. It needs an image and secrets; see ../PACKAGES.md.

# DNS names for peer discovery, including those of nodes that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: rkv-nodes
  labels: { app: rkv }
spec:
  clusterIP: None
  ipFamilyPolicy: PreferDualStack
  publishNotReadyAddresses: true
  selector: { app: rkv }
  ports:
    - { name: redis, port: 6379 }
    - { name: peer, port: 7379 }
    - { name: gossip, port: 7379, protocol: UDP }
    - { name: http, port: 8098 }
---
# Routes clients to any ready node.
apiVersion: v1
kind: Service
metadata:
  name: rkv
  labels: { app: rkv }
spec:
  ipFamilyPolicy: PreferDualStack
  selector: { app: rkv }
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: http, port: 8098, targetPort: http }
---
# Limits drains to one pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: rkv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: rkv }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rkv
spec:
  serviceName: rkv-nodes
  replicas: 3
  # Readiness needs a majority of the members, so all pods must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: rkv }
  template:
    metadata:
      labels: { app: rkv }
      annotations:
        kubectl.kubernetes.io/default-container: rkv
        # The scraper must send the secret `http` as a bearer token.
        prometheus.io/scrape: "true"
        prometheus.io/scheme: http
        prometheus.io/port: "8098"
        prometheus.io/path: /metrics
    spec:
      automountServiceAccountToken: false
      # Service links would add variables such as RKV_PORT to the environment.
      enableServiceLinks: false
      # Covers the wait in rkv-before-stop and the shutdown itself.
      terminationGracePeriodSeconds: 180
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # Two nodes on one host would lose their majority together.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: rkv }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: rkv }
      containers:
        - name: rkv
          image: rkv
          imagePullPolicy: IfNotPresent
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: RKV_NODE__NAME, value: $(POD) }
            - { name: RKV_CLUSTER__SEEDS, value: "rkv-nodes:7379" }
            # The first three pods form the cluster at their first start. This number must be more
            # than half of the pods that start empty, or two groups could each form a cluster.
            - { name: RKV_CLUSTER__EXPECT, value: "3" }
            - { name: RKV_CLUSTER__SECRET_FILE, value: /etc/rkv/secrets/cluster }
            - { name: RKV_CLUSTER__CLIENT_SECRET_FILE, value: /etc/rkv/secrets/client }
            - { name: RKV_REDIS__PASSWORD_FILE, value: /etc/rkv/secrets/redis }
            - { name: RKV_HTTP__TOKEN_FILE, value: /etc/rkv/secrets/http }
            # These addresses cover both IPv4 and IPv6.
            - { name: RKV_LISTEN__REDIS, value: "[::]:6379" }
            - { name: RKV_LISTEN__PEER, value: "[::]:7379" }
            - { name: RKV_LISTEN__HTTP, value: "[::]:8098" }
            - { name: RKV_ADVERTISE__REDIS, value: "$(POD).rkv-nodes.$(NAMESPACE).svc:6379" }
            - { name: RKV_ADVERTISE__PEER, value: "$(POD).rkv-nodes.$(NAMESPACE).svc:7379" }
            - { name: RKV_ADVERTISE__HTTP, value: "$(POD).rkv-nodes.$(NAMESPACE).svc:8098" }
            - { name: RKV_LIMITS__MEMORY_BUDGET_BYTES, value: 1GiB }
            - { name: RKV_LOG__FORMAT, value: json }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: peer, containerPort: 7379 }
            - { name: gossip, containerPort: 7379, protocol: UDP }
            - { name: http, containerPort: 8098 }
          # A large store can take minutes to open.
          startupProbe:
            httpGet: { path: /health/live, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 120
          livenessProbe:
            httpGet: { path: /health/live, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /health/ready, port: http }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 1
          lifecycle:
            preStop:
              exec:
                command: [rkv-before-stop, "100"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          # Twice RKV_LIMITS__MEMORY_BUDGET_BYTES; see "Size the memory" in ../OPERATING.md.
          resources:
            requests: { cpu: 500m, memory: 2Gi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/rkv }
            - { name: secrets, mountPath: /etc/rkv/secrets, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: rkv, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
# Holds the retained backups and the one in progress, each of them full.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: rkv-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 80Gi }
---
# Takes a backup every night, and keeps the latest seven.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: rkv-backup
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A stuck job would block all later ones.
      activeDeadlineSeconds: 72000
      template:
        metadata:
          labels: { app: rkv-backup }
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: rkv
              imagePullPolicy: IfNotPresent
              command:
                - rkv-backup
                - /var/backups/rkv
                - "7"
                - rkv-0.rkv-nodes.$(NAMESPACE).svc:8098
                - rkv-1.rkv-nodes.$(NAMESPACE).svc:8098
                - rkv-2.rkv-nodes.$(NAMESPACE).svc:8098
              env:
                - name: NAMESPACE
                  valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
                - { name: RKV_HTTP__TOKEN_FILE, value: /etc/rkv/secrets/http }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              resources:
                requests: { cpu: 100m, memory: 256Mi }
                limits: { memory: 1Gi }
              volumeMounts:
                - { name: backups, mountPath: /var/backups/rkv }
                - { name: secrets, mountPath: /etc/rkv/secrets, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: rkv-backups }
            - name: secrets
              secret: { secretName: rkv, defaultMode: 0440, items: [{ key: http, path: http }] }
---
# A pod for listing, copying and restoring backups. Scale it to 1 while you need it.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rkv-restore
spec:
  replicas: 0
  strategy: { type: Recreate }
  selector:
    matchLabels: { app: rkv-restore }
  template:
    metadata:
      labels: { app: rkv-restore }
    spec:
      terminationGracePeriodSeconds: 1
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: restore
          image: rkv
          imagePullPolicy: IfNotPresent
          command: [sleep, infinity]
          workingDir: /var/backups/rkv
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: RKV_HTTP__TOKEN_FILE, value: /etc/rkv/secrets/http }
            - { name: RKV_NODE, value: "rkv-0.rkv-nodes.$(NAMESPACE).svc:8098" }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 100m, memory: 256Mi }
            limits: { memory: 1Gi }
          volumeMounts:
            - { name: backups, mountPath: /var/backups/rkv }
            - { name: secrets, mountPath: /etc/rkv/secrets, readOnly: true }
      volumes:
        - name: backups
          persistentVolumeClaim: { claimName: rkv-backups }
        - name: secrets
          secret: { secretName: rkv, defaultMode: 0440, items: [{ key: http, path: http }] }
