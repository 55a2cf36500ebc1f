# Generated from deploy/helm/slotwise by tools/manifests.sh. Edit your own copy freely; in the repository, change the chart.
apiVersion: v1
kind: Service
metadata:
  name: "slotwise"
  labels:
    app: "slotwise"
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
spec:
  type: ClusterIP
  selector: { app: "slotwise" }
  ports:
    - { name: redis, port: 6379 }
    - { name: metrics, port: 9121 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: "slotwise"
  labels:
    app: "slotwise"
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
spec:
  serviceName: "slotwise"
  replicas: 1
  podManagementPolicy: Parallel # otherwise neither an update nor a rollback replaces a pod that cannot start
  selector:
    matchLabels: { app: "slotwise" }
  template:
    metadata:
      labels:
        app: "slotwise"
        app.kubernetes.io/component: server
        app.kubernetes.io/name: slotwise
        app.kubernetes.io/instance: "slotwise"
    spec:
      terminationGracePeriodSeconds: 120 # long enough for a last save
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 0
        runAsGroup: 0
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: slotwise
          image: "slotwise:latest"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          args:
            - --shards # raise this together with the CPUs
            - "2"
            - --appendonly
            - "yes"
            - --protected-mode # other pods connect, so keep strangers out with a password or a NetworkPolicy
            - "no"
            - --http-port
            - "9121"
            - --http-bind
            - "*"
          env:
            - name: SLOTWISE_PASSWORD
              valueFrom: { secretKeyRef: { name: "slotwise", key: "password", optional: true } }
            - name: CLI_TLS_OPTIONS
              value: ""
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: "slotwise", key: "password", optional: true } }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: metrics, containerPort: 9121 }
          # The server answers the probes over plain HTTP and without a password, whatever it demands of other clients.
          startupProbe: # allows an hour for loading a large data set
            httpGet: { path: /ready, port: metrics }
            failureThreshold: 3600
            periodSeconds: 1
          readinessProbe: # fails until the server has its data, so that a rolling update or an eviction waits for that
            httpGet: { path: /ready, port: metrics }
            failureThreshold: 7
            periodSeconds: 2
          livenessProbe:
            httpGet: { path: /health, port: metrics }
            failureThreshold: 6
            periodSeconds: 10
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 1Gi
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: "10Gi" }
