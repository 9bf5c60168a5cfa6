# A cluster of three kvstore nodes. README.md says how to make the image and the Secret.

# The names by which the nodes find each other.
apiVersion: v1
kind: Service
metadata:
  name: kvstore-nodes
spec:
  clusterIP: None
  # A node is ready once it has found the others, so they need their names before that.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: kvstore
  ports:
    - name: api
      port: 8000
---
# For clients: the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: kvstore
spec:
  selector:
    app.kubernetes.io/name: kvstore
  ports:
    - name: api
      port: 8000
    - name: redis
      port: 6379
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvstore
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: kvstore
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvstore
spec:
  serviceName: kvstore-nodes
  replicas: 3
  # By default the second pod would wait until the first is ready, which waits for the second.
  podManagementPolicy: Parallel
  # In an update a node gets time to catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: kvstore
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvstore
    spec:
      # The Service would set KVSTORE_PORT and other variables that look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      # A node hands the lead over and drains before it ends.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvstore
      # Machines without a zone label do not prevent scheduling. To require three zones, use DoNotSchedule.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: kvstore
      volumes:
        # README.md explains how to enable TLS with this Secret.
        - name: tls
          secret:
            secretName: kvstore-tls
            optional: true
      containers:
        - name: kvstore
          image: kvstore:0.3.0
          args: [serve]
          ports:
            - name: api
              containerPort: 8000
            - name: redis
              containerPort: 6379
          # KVSTORE_ARCHIVE and the bucket's credentials, as README.md explains.
          envFrom:
            - secretRef:
                name: kvstore-archive
                optional: true
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: KVSTORE_NODE_URL
              value: http://$(POD_NAME).kvstore-nodes:8000
            - name: REPLICA_NODES
              value: kvstore-0.kvstore-nodes:8000,kvstore-1.kvstore-nodes:8000,kvstore-2.kvstore-nodes:8000
            - name: KVSTORE_LISTEN
              value: 0.0.0.0:8000
            # Redis clients use the token as their password.
            - name: KVSTORE_REDIS_LISTEN
              value: "6379"
            # Below the root of the volume, which belongs to root and has lost+found.
            - name: KVSTORE_DATA_DIR
              value: /var/lib/kvstore/data
            - name: KVSTORE_CLUSTER_SECRET
              valueFrom:
                secretKeyRef:
                  name: kvstore
                  key: cluster-secret
            - name: KVSTORE_TOKEN
              valueFrom:
                secretKeyRef:
                  name: kvstore
                  key: token
          # A start that converts data may take long; this allows an hour.
          startupProbe:
            httpGet: { path: /livez, port: api }
            periodSeconds: 2
            failureThreshold: 1800
          # Never /readyz: it would restart the nodes that wait for a majority.
          livenessProbe:
            httpGet: { path: /livez, port: api }
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: api }
            periodSeconds: 1
            failureThreshold: 2
          # Twice the default of --memory-mb.
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/kvstore
            - name: tls
              mountPath: /etc/kvstore/tls
              readOnly: true
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
