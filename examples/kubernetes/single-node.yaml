# A single kvstore node with a continuous archive. README.md explains how to create the image and the Secret.

apiVersion: v1
kind: Service
metadata:
  name: kvstore-single
spec:
  selector:
    app.kubernetes.io/name: kvstore-single
  ports:
    - name: api
      port: 8000
    - name: redis
      port: 6379
---
# The restore and the server read the same settings, so they cannot disagree about the archive location.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kvstore-single
data:
  KVSTORE_ARCHIVE: s3://my-bucket/orders
  KVSTORE_DATA_DIR: /var/lib/kvstore/data
  KVSTORE_LISTEN: 0.0.0.0:8000
  # Redis clients use the token as their password.
  KVSTORE_REDIS_LISTEN: "6379"
  # The time that a shutdown may spend on requests, and then again on the last upload.
  KVSTORE_DRAIN_MS: "25000"
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kvstore-single
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 20Gi
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvstore-single
spec:
  replicas: 1
  # A rolling update would run two servers at once, and each would lack the other's writes.
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: kvstore-single
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvstore-single
    spec:
      # The Service would set variables that look like kvstore settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      initContainers:
        # This restores onto an empty volume, fails on a stale volume, and otherwise does nothing.
        - name: restore
          image: kvstore:0.3.0
          args: [restore, "$(KVSTORE_ARCHIVE)", --if-new, --keep-tokens]
          envFrom: &settings
            - configMapRef: { name: kvstore-single }
            - secretRef: { name: kvstore-single }
          resources: &resources
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 1Gi }
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts: &mounts
            - name: data
              mountPath: /var/lib/kvstore
      containers:
        - name: kvstore
          image: kvstore:0.3.0
          args: [serve]
          ports:
            - name: api
              containerPort: 8000
            - name: redis
              containerPort: 6379
          envFrom: *settings
          startupProbe:
            httpGet: { path: /livez, port: api }
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: { path: /livez, port: api }
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: api }
            periodSeconds: 1
            failureThreshold: 2
          resources: *resources
          securityContext: *restricted
          volumeMounts: *mounts
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: kvstore-single
