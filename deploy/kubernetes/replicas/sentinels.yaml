apiVersion: v1
kind: Service
metadata:
  name: sentinel
  labels: { app: sentinel }
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: sentinel }
  ports:
    - { name: sentinel, port: 26379 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: sentinel
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: sentinel }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: sentinel
  labels: { app: sentinel }
spec:
  serviceName: sentinel
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: sentinel }
  template:
    metadata:
      labels: { app: sentinel }
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 0
        fsGroup: 0
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: sentinel }
      initContainers:
        # A Sentinel keeps its votes in its file, so the file is written once and belongs to it from then on.
        - name: file
          image: slotwise
          command:
            - sh
            - -euc
            - |
              [ ! -f /data/sentinel.conf ] || exit 0
              cat >/data/sentinel.conf <<END
              port 26379
              sentinel resolve-hostnames yes
              sentinel announce-hostnames yes
              sentinel announce-ip $POD.sentinel.$NAMESPACE.svc
              sentinel monitor mymaster slotwise-0.slotwise.$NAMESPACE.svc 6379 2
              sentinel down-after-milliseconds mymaster 5000
              sentinel failover-timeout mymaster 60000
              END
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE # clients in other namespaces must resolve the announced names
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
      containers:
        - name: sentinel
          image: slotwise
          args: ["redis-sentinel", "/data/sentinel.conf"]
          env:
            - name: SLOTWISE_PASSWORD
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
          ports:
            - { name: sentinel, containerPort: 26379 }
          readinessProbe:
            exec: { command: [redis-cli, -p, "26379", ping] }
          livenessProbe:
            tcpSocket: { port: sentinel }
          resources:
            requests: { cpu: 50m, memory: 32Mi }
            limits: { memory: 64Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 100Mi }
