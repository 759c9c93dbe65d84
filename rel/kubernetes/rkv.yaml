# Three nodes that form one cluster, in the current namespace. First the image and the secrets: see ../PACKAGES.md.

# The nodes' names, also of those that are not ready: they find each other by them.
apiVersion: v1
kind: Service
metadata:
  name: rkv-nodes
  labels: { app: rkv }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: rkv }
  ports:
    - { name: redis, port: 6379 }
    - { name: peer, port: 7379 }
    - { name: gossip, port: 7379, protocol: UDP }
    - { name: http, port: 8098 }
---
# For clients: any node that is ready.
apiVersion: v1
kind: Service
metadata:
  name: rkv
  labels: { app: rkv }
spec:
  selector: { app: rkv }
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: http, port: 8098, targetPort: http }
---
# Whoever drains machines takes one node after the other.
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
  # a node is ready when it hears most others, so all have to start at once
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: rkv }
  template:
    metadata:
      labels: { app: rkv }
    spec:
      automountServiceAccountToken: false
      # else each other service of the namespace sets variables here, such as RKV_PORT
      enableServiceLinks: false
      # longer than rkv-before-stop waits, and the stop itself
      terminationGracePeriodSeconds: 180
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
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
            - name: RKV_CLUSTER__SEEDS
              value: "rkv-0.rkv-nodes:7379,rkv-1.rkv-nodes:7379,rkv-2.rkv-nodes:7379"
            - { name: RKV_CLUSTER__SECRET_FILE, value: /etc/rkv/secrets/cluster }
            - { name: RKV_CLUSTER__CLIENT_SECRET_FILE, value: /etc/rkv/secrets/client }
            - { name: RKV_REDIS__PASSWORD_FILE, value: /etc/rkv/secrets/redis }
            - { name: RKV_HTTP__TOKEN_FILE, value: /etc/rkv/secrets/http }
            - { name: RKV_LISTEN__REDIS, value: "0.0.0.0:6379" }
            - { name: RKV_LISTEN__PEER, value: "0.0.0.0:7379" }
            - { name: RKV_LISTEN__HTTP, value: "0.0.0.0:8098" }
            - { name: RKV_ADVERTISE__REDIS, value: "$(POD).rkv-nodes.$(NAMESPACE).svc:6379" }
            - { name: RKV_ADVERTISE__PEER, value: "$(POD).rkv-nodes.$(NAMESPACE).svc:7379" }
            - { name: RKV_ADVERTISE__HTTP, value: "$(POD).rkv-nodes.$(NAMESPACE).svc:8098" }
            - { name: RKV_LOG__FORMAT, value: json }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: peer, containerPort: 7379 }
            - { name: gossip, containerPort: 7379, protocol: UDP }
            - { name: http, containerPort: 8098 }
          # a large store takes its time to open
          startupProbe:
            httpGet: { path: /health/live, port: http }
            periodSeconds: 5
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
          resources:
            requests: { cpu: 500m, memory: 1Gi }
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
# Runs once: ends when the three are one cluster.
apiVersion: batch/v1
kind: Job
metadata:
  name: rkv-form-cluster
spec:
  backoffLimit: 20
  template:
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: form
          image: rkv
          imagePullPolicy: IfNotPresent
          command:
            - rkv-form-cluster
            - http://rkv-0.rkv-nodes:8098
            - http://rkv-1.rkv-nodes:8098
            - http://rkv-2.rkv-nodes:8098
          env:
            - { name: RKV_HTTP__TOKEN_FILE, value: /etc/rkv/secrets/http }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: secrets, mountPath: /etc/rkv/secrets, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: rkv, defaultMode: 0440 }
