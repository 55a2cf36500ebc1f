apiVersion: v1
kind: Service
metadata:
  name: slotwise
  labels: { app: slotwise }
spec:
  clusterIP: None
  publishNotReadyAddresses: true # no member is ready until all have found each other
  selector: { app: slotwise }
  ports:
    - { name: redis, port: 6379 }
    - { name: bus, port: 16379 }
    - { name: metrics, port: 9121 }
---
apiVersion: v1
kind: Service
metadata:
  name: slotwise-sentinel
spec:
  selector: { app: slotwise }
  ports:
    - { name: sentinel, port: 26379 }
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
  replicas: 3 # as many as --group-members lists
  podManagementPolicy: Parallel
  minReadySeconds: 30 # a restarted member may be the next primary, and DNS caches keep its old address for this long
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
      containers:
        - name: slotwise
          image: slotwise
          args:
            - --shards
            - "2"
            - --appendonly
            - "yes"
            - --group-name
            - jobs
            - --group-members
            - slotwise-0.slotwise.$(NAMESPACE).svc
            - slotwise-1.slotwise.$(NAMESPACE).svc
            - slotwise-2.slotwise.$(NAMESPACE).svc
            - --protected-mode
            - "no"
            - --http-port
            - "9121"
            - --http-bind
            - "*"
          env:
            - name: NAMESPACE # clients are given the members' names, and must resolve them in any namespace
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: SLOTWISE_PASSWORD
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: bus, containerPort: 16379 }
            - { name: sentinel, containerPort: 26379 }
            - { name: metrics, containerPort: 9121 }
          startupProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 5
            failureThreshold: 60
          readinessProbe: # fails until the member is in sync, so that a rolling update or an eviction waits for that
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
