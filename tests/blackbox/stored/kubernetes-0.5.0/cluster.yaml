# The output of "kubectl kustomize deploy/kubernetes/cluster" in version 0.5.0.
apiVersion: v1
kind: Service
metadata:
  labels:
    app: slotwise
  name: slotwise
spec:
  clusterIP: None
  ports:
  - name: redis
    port: 6379
  - name: bus
    port: 16379
  - name: metrics
    port: 9121
  publishNotReadyAddresses: true
  selector:
    app: slotwise
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app: slotwise
  name: slotwise
spec:
  minReadySeconds: 10
  podManagementPolicy: Parallel
  replicas: 6
  selector:
    matchLabels:
      app: slotwise
  serviceName: slotwise
  template:
    metadata:
      labels:
        app: slotwise
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: slotwise
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
      - args:
        - --shards
        - "2"
        - --cluster-enabled
        - "yes"
        - --shutdown-on-sigterm
        - failover
        - --cluster-allow-replica-migration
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
        - '*'
        env:
        - name: POD
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        - name: SLOTWISE_PASSWORD
          valueFrom:
            secretKeyRef:
              key: password
              name: slotwise
              optional: true
        - name: REDISCLI_AUTH
          valueFrom:
            secretKeyRef:
              key: password
              name: slotwise
              optional: true
        image: slotwise:latest
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /health
            port: metrics
          periodSeconds: 10
        name: slotwise
        ports:
        - containerPort: 6379
          name: redis
        - containerPort: 16379
          name: bus
        - containerPort: 9121
          name: metrics
        readinessProbe:
          httpGet:
            path: /ready
            port: metrics
          periodSeconds: 5
        resources:
          limits:
            memory: 2Gi
          requests:
            cpu: "1"
            memory: 1Gi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          failureThreshold: 60
          httpGet:
            path: /health
            port: metrics
          periodSeconds: 5
        volumeMounts:
        - mountPath: /data
          name: data
      - command:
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
          valueFrom:
            secretKeyRef:
              key: password
              name: slotwise
              optional: true
        image: slotwise:latest
        name: meet
        resources:
          limits:
            memory: 32Mi
          requests:
            cpu: 5m
            memory: 8Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
      securityContext:
        fsGroup: 0
        runAsGroup: 0
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 120
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: slotwise
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: slotwise
---
apiVersion: batch/v1
kind: Job
metadata:
  name: slotwise-create
spec:
  backoffLimit: 20
  template:
    spec:
      containers:
      - command:
        - sh
        - -euc
        - |
          [ -n "${REDISCLI_AUTH:-}" ] || unset REDISCLI_AUTH # redis-cli would log in with the empty password
          nodes=
          for n in 0 1 2 3 4 5; do
              name=slotwise-$n.slotwise
              until redis-cli -h "$name" ping; do sleep 2; done
              nodes="$nodes $(getent hosts "$name" | cut -d ' ' -f 1):6379"
          done
          if redis-cli -h slotwise-0.slotwise cluster info | grep -q cluster_slots_assigned:0; then
              redis-cli --cluster create $nodes --cluster-replicas 1 --cluster-yes
          fi
        env:
        - name: REDISCLI_AUTH
          valueFrom:
            secretKeyRef:
              key: password
              name: slotwise
              optional: true
        image: slotwise:latest
        name: create
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
      restartPolicy: OnFailure
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
  ttlSecondsAfterFinished: 60
