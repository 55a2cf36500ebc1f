# The output of "kubectl kustomize deploy/kubernetes/group" in version 0.5.0.
apiVersion: v1
data:
  haproxy.cfg: |
    global
        maxconn 4000 # the default follows the limit of open files, which can be huge in a container
        nbthread 2

    resolvers cluster
        parse-resolv-conf
        accepted_payload_size 8192
        hold valid 1s

    listen primary
        bind :::6379 v4v6
        mode tcp
        option tcpka
        retries 0 # a retry would wait for the old primary
        timeout connect 1s
        timeout check 1s
        # Subscribers and blocked clients are idle for long.
        timeout client 24d
        timeout server 24d
        option httpchk GET /primary
        default-server check port 9121 inter 100ms fall 1 rise 1 on-marked-down shutdown-sessions resolvers cluster init-addr none
        server slotwise-0 "slotwise-0.slotwise.${NAMESPACE}.svc.${CLUSTER_DOMAIN}:6379"
        server slotwise-1 "slotwise-1.slotwise.${NAMESPACE}.svc.${CLUSTER_DOMAIN}:6379"
        server slotwise-2 "slotwise-2.slotwise.${NAMESPACE}.svc.${CLUSTER_DOMAIN}:6379"
kind: ConfigMap
metadata:
  name: slotwise-proxy
---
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
apiVersion: v1
kind: Service
metadata:
  name: slotwise-primary
spec:
  ports:
  - name: redis
    port: 6379
  selector:
    app: slotwise-proxy
---
apiVersion: v1
kind: Service
metadata:
  name: slotwise-sentinel
spec:
  ports:
  - name: sentinel
    port: 26379
  selector:
    app: slotwise
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app: slotwise-proxy
  name: slotwise-proxy
spec:
  replicas: 2
  selector:
    matchLabels:
      app: slotwise-proxy
  template:
    metadata:
      labels:
        app: slotwise-proxy
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app: slotwise-proxy
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
      - env:
        - name: NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: CLUSTER_DOMAIN
          value: cluster.local
        image: haproxy:3.2-alpine
        name: haproxy
        ports:
        - containerPort: 6379
          name: redis
        readinessProbe:
          initialDelaySeconds: 2
          tcpSocket:
            port: redis
        resources:
          limits:
            memory: 256Mi
          requests:
            cpu: 100m
            memory: 64Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /usr/local/etc/haproxy
          name: configuration
      securityContext:
        runAsNonRoot: true
        runAsUser: 99
        seccompProfile:
          type: RuntimeDefault
      volumes:
      - configMap:
          name: slotwise-proxy
        name: configuration
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app: slotwise
  name: slotwise
spec:
  minReadySeconds: 30
  podManagementPolicy: Parallel
  replicas: 3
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
        - '*'
        env:
        - name: NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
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
        - containerPort: 26379
          name: sentinel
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
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: slotwise-proxy
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: slotwise-proxy
