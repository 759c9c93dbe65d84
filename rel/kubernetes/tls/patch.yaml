apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: rkv
spec:
  template:
    metadata:
      annotations: { prometheus.io/scheme: https }
    spec:
      containers:
        - name: rkv
          env:
            - { name: RKV_TLS__CERT_FILE, value: /etc/rkv/tls/tls.crt }
            - { name: RKV_TLS__KEY_FILE, value: /etc/rkv/tls/tls.key }
            - { name: RKV_TLS__CA_FILE, value: /etc/rkv/tls/ca.crt }
          volumeMounts:
            - { name: tls, mountPath: /etc/rkv/tls, readOnly: true }
          startupProbe: { httpGet: { scheme: HTTPS } }
          livenessProbe: { httpGet: { scheme: HTTPS } }
          readinessProbe: { httpGet: { scheme: HTTPS } }
      volumes:
        - name: tls
          secret: { secretName: rkv-tls, defaultMode: 0440 }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: rkv-backup
spec:
  jobTemplate:
    spec:
      template:
        spec:
          containers:
            - name: backup
              env:
                - { name: RKV_TLS__CERT_FILE, value: /etc/rkv/tls/tls.crt }
                - { name: RKV_TLS__KEY_FILE, value: /etc/rkv/tls/tls.key }
                - { name: RKV_TLS__CA_FILE, value: /etc/rkv/tls/ca.crt }
              volumeMounts:
                - { name: tls, mountPath: /etc/rkv/tls, readOnly: true }
          volumes:
            - name: tls
              secret: { secretName: rkv-tls, defaultMode: 0440 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: rkv-restore
spec:
  template:
    spec:
      containers:
        - name: restore
          env:
            - { name: RKV_TLS__CERT_FILE, value: /etc/rkv/tls/tls.crt }
            - { name: RKV_TLS__KEY_FILE, value: /etc/rkv/tls/tls.key }
            - { name: RKV_TLS__CA_FILE, value: /etc/rkv/tls/ca.crt }
          volumeMounts:
            - { name: tls, mountPath: /etc/rkv/tls, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: rkv-tls, defaultMode: 0440 }
