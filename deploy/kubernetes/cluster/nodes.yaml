apiVersion: v1
kind: Service
metadata:
  name: slotwise
  labels: { app: slotwise }
spec:
  clusterIP: None
  publishNotReadyAddresses: true # nodes meet before the cluster is up
  selector: { app: slotwise }
  ports:
    - { name: redis, port: 6379 }
    - { name: bus, port: 16379 }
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
  replicas: 6 # run scale.sh before you change this
  podManagementPolicy: Parallel
  minReadySeconds: 10 # a restarted replica must have caught up before its primary stops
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
            - --cluster-enabled
            - "yes"
            - --shutdown-on-sigterm # a primary hands over before it stops
            - failover
            - --cluster-allow-replica-migration # scale.sh adds and removes the two pods of a group together
            - "no"
            - --cluster-announce-ip
            - $(IP)
            - --cluster-announce-hostname
            - $(POD).slotwise.$(NAMESPACE).svc
            - --appendonly
            - "yes"
            - --protected-mode
            - "no"
            - --http-port
            - "9121"
            - --http-bind
            - "*"
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE # clients in other namespaces must resolve the announced names
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: SLOTWISE_PASSWORD
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: bus, containerPort: 16379 }
            - { name: metrics, containerPort: 9121 }
          startupProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 5
            failureThreshold: 60
          readinessProbe: # fails while the node loads its data or the cluster is down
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
        # Pods come back with new addresses. A node that does not reach all others tells them its own again, by their names.
        - name: meet
          image: slotwise
          command:
            - sh
            - -uc
            - |
              trap 'exit 0' TERM # PID 1 ignores a signal that it does not handle
              while sleep 10 & wait $!; do
                  timeout 5 redis-cli cluster nodes | grep -q disconnected || continue
                  for n in 0 1 2 3 4 5; do
                      ip=$(getent hosts "slotwise-$n.slotwise" | cut -d ' ' -f 1)
                      [ -z "$ip" ] || timeout 5 redis-cli cluster meet "$ip" 6379 >/dev/null
                  done
              done
          env:
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
          resources:
            requests: { cpu: 5m, memory: 8Mi }
            limits: { memory: 32Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
