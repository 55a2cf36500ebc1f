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
  clusterIP: None
  publishNotReadyAddresses: true # no server is ready until all have found each other
  selector: { app: "slotwise" }
  ports:
    - { name: redis, port: 6379 }
    - { name: bus, port: 16379 }
    - { name: metrics, port: 9121 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "slotwise"
  labels:
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: "slotwise" }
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
  replicas: 6 # run scale.sh before you change this
  podManagementPolicy: Parallel
  minReadySeconds: 10 # a restarted replica must have caught up before its primary stops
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
      terminationGracePeriodSeconds: 130 # long enough for a last save
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 0
        runAsGroup: 0
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: "slotwise" }
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: { app: "slotwise" }
            # These terms make the pods go round the nodes and zones in turn, which separates each primary from its replica.
            - weight: 30
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: "slotwise" }
                  matchExpressions:
                    - { key: statefulset.kubernetes.io/pod-name, operator: NotIn, values: ["slotwise-0"] }
            - weight: 30
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: "slotwise" }
                  matchExpressions:
                    - { key: statefulset.kubernetes.io/pod-name, operator: NotIn, values: ["slotwise-0","slotwise-1"] }
            - weight: 30
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: { app: "slotwise" }
                  matchExpressions:
                    - { key: statefulset.kubernetes.io/pod-name, operator: NotIn, values: ["slotwise-0"] }
            - weight: 30
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: { app: "slotwise" }
                  matchExpressions:
                    - { key: statefulset.kubernetes.io/pod-name, operator: NotIn, values: ["slotwise-0","slotwise-1"] }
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
            - --cluster-enabled
            - "yes"
            - --shutdown-on-sigterm # a primary hands over before it stops
            - failover
            - --cluster-allow-replica-migration # scale.sh adds and removes a primary together with its replica
            - "no"
            - --cluster-announce-ip
            - $(IP)
            - --cluster-announce-hostname
            - $(POD).slotwise.$(NAMESPACE).svc
            - --appendonly
            - "yes"
            - --protected-mode # other pods connect, so keep strangers out with a password or a NetworkPolicy
            - "no"
            - --http-port
            - "9121"
            - --http-bind
            - "*"
          env:
            - name: NAMESPACE # clients are given the servers' names, and must resolve them in any namespace
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: SLOTWISE_PASSWORD
              valueFrom: { secretKeyRef: { name: "slotwise", key: "password", optional: true } }
            - name: CLI_TLS_OPTIONS
              value: ""
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: "slotwise", key: "password", optional: true } }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: bus, containerPort: 16379 }
            - { name: metrics, containerPort: 9121 }
          # The server answers the probes over plain HTTP and without a password, whatever it demands of other clients.
          startupProbe:
            httpGet: { path: /health, port: metrics }
            failureThreshold: 300
            periodSeconds: 1
          readinessProbe: # fails until the server has its data, so that a rolling update or an eviction waits for that
            # The delay is the only pause while the pods that are being replaced lack the preStop hook below.
            httpGet: { path: /ready, port: metrics }
            failureThreshold: 7
            initialDelaySeconds: 10
            periodSeconds: 2
          livenessProbe:
            httpGet: { path: /health, port: metrics }
            failureThreshold: 6
            periodSeconds: 10
          # Before 1.34, Kubernetes ignores minReadySeconds here, and deletes the next pod at once. The server therefore keeps serving for that long.
          lifecycle:
            preStop:
              exec: { command: [sleep, "10"] }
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
