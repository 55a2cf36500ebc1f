# The service "slotwise-primary", for clients that cannot ask a Sentinel. HAProxy forwards to the member whose /primary answers 200.
# After a handover, writes get READONLY until its next check.
#
# A service cannot select that member by itself: its readiness probe would have to fail on the replicas, which stops rolling updates.
apiVersion: v1
kind: Service
metadata:
  name: slotwise-primary
spec:
  selector: { app: slotwise-proxy }
  ports:
    - { name: redis, port: 6379 }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: slotwise-proxy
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
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: slotwise-proxy
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: slotwise-proxy }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: slotwise-proxy
  labels: { app: slotwise-proxy }
spec:
  replicas: 2
  selector:
    matchLabels: { app: slotwise-proxy }
  template:
    metadata:
      labels: { app: slotwise-proxy }
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 99
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: slotwise-proxy }
      containers:
        - name: haproxy
          image: haproxy:3.2-alpine
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: CLUSTER_DOMAIN # HAProxy ignores the search list of resolv.conf
              value: cluster.local
          ports:
            - { name: redis, containerPort: 6379 }
          readinessProbe:
            tcpSocket: { port: redis }
            initialDelaySeconds: 2 # until its first check, a replica counts as up too
          resources:
            requests: { cpu: 100m, memory: 64Mi }
            limits: { memory: 256Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: configuration, mountPath: /usr/local/etc/haproxy }
      volumes:
        - name: configuration
          configMap: { name: slotwise-proxy }
