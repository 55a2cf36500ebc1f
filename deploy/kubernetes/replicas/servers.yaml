apiVersion: v1
kind: Service
metadata:
  name: slotwise
  labels: { app: slotwise }
spec:
  clusterIP: None
  publishNotReadyAddresses: true # servers find each other before they are ready
  selector: { app: slotwise }
  ports:
    - { name: redis, port: 6379 }
    - { name: metrics, port: 9121 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: slotwise
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: slotwise }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: slotwise
  labels: { app: slotwise }
spec:
  serviceName: slotwise
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: slotwise }
  template:
    metadata:
      labels: { app: slotwise }
    spec:
      terminationGracePeriodSeconds: 120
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
                  matchLabels: { app: slotwise }
      initContainers:
        # Who is the primary changes, and each server keeps its part in this file. The first one begins as the primary.
        - name: role
          image: slotwise
          command:
            - sh
            - -euc
            - |
              [ ! -f /data/slotwise.conf ] || exit 0
              echo "replica-announce-ip $POD.slotwise.$NAMESPACE.svc" >/data/slotwise.conf
              [ "$POD" = slotwise-0 ] || echo "replicaof slotwise-0.slotwise.$NAMESPACE.svc 6379" >>/data/slotwise.conf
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
        - name: slotwise
          image: slotwise
          # A primary that no replica has answered for 4 s refuses writes: the Sentinels replace it after 5 s, and it may not know.
          args: ["/data/slotwise.conf", "--shards", "2", "--appendonly", "yes", "--min-replicas-to-write", "1", "--min-replicas-max-lag", "3",
                 "--protected-mode", "no", "--http-port", "9121", "--http-bind", "*"]
          env:
            - name: SLOTWISE_PASSWORD
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: metrics, containerPort: 9121 }
          startupProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 5
            failureThreshold: 60
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 10
            failureThreshold: 6
          resources:
            requests: { cpu: "1", memory: 1Gi } # raise --shards together with the CPUs
            limits: { memory: 2Gi }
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
          requests: { storage: 10Gi }
