# Generated from deploy/helm/slotwise by tools/manifests.sh. Edit your own copy freely; in the repository, change the chart.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: slotwise-proxy
  labels:
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: slotwise-proxy }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: slotwise-proxy
  labels:
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
data:
  haproxy.cfg: |
    global
        maxconn 4000 # the default follows the limit of open files, which can be huge in a container
        nbthread 2
    resolvers cluster
        parse-resolv-conf
        accepted_payload_size 8192
        hold valid 1s
    defaults
        mode tcp # TLS passes through to the server
        option tcpka
        retries 0 # a retry would wait for the old primary
        timeout connect 1s
        timeout check 1s
        # Subscribers and blocked clients are idle for long.
        timeout client 24d
        timeout server 24d
        default-server check port 9121 inter 100ms fall 1 rise 1 on-marked-down shutdown-sessions resolvers cluster init-addr none
        .if version_atleast(3.1)
        default-server init-state fully-down # otherwise a server with a new address gets clients before its first check
        .endif
    listen primary
        bind "${IP}:6379" # the pod's own address, which may be IPv4 or IPv6
        bind 127.0.0.1:6379 # for kubectl port-forward
        # The check names the group, because DNS can still give a member's old address after an unrelated server has received it.
        option httpchk GET "/primary?group=jobs&member=slotwise-0.slotwise.${NAMESPACE}.svc"
        server slotwise-0 "slotwise-0.slotwise.${NAMESPACE}.svc.${CLUSTER_DOMAIN}:6379"
        server slotwise-1 "slotwise-1.slotwise.${NAMESPACE}.svc.${CLUSTER_DOMAIN}:6379"
        server slotwise-2 "slotwise-2.slotwise.${NAMESPACE}.svc.${CLUSTER_DOMAIN}:6379"
---
# For clients that cannot ask a Sentinel. HAProxy forwards to the member whose /primary answers 200.
# After a handover, writes get READONLY until its next check.
#
# A Service cannot select that member by itself: the readiness probe would have to fail on the replicas, which stops rolling updates.
apiVersion: v1
kind: Service
metadata:
  name: slotwise-primary
  labels:
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
spec:
  type: ClusterIP
  selector: { app: slotwise-proxy }
  ports:
    - { name: redis, port: 6379 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: slotwise-proxy
  labels:
    app: slotwise-proxy
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
spec:
  replicas: 2
  selector:
    matchLabels: { app: slotwise-proxy }
  template:
    metadata:
      labels:
        app: slotwise-proxy
        app.kubernetes.io/component: proxy
        app.kubernetes.io/name: slotwise
        app.kubernetes.io/instance: "slotwise"
      annotations:
        checksum/configuration: "9b59efa790285aa1ce18dbe0fca2aa73790058f5f881bfd3c436acadf5bcf6ee" # HAProxy reads its configuration only at startup
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 99
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: "slotwise-proxy" }
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: { app: "slotwise-proxy" }
      containers:
        - name: haproxy
          image: "haproxy:3.2-alpine"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: CLUSTER_DOMAIN # HAProxy ignores the search list of resolv.conf
              value: "cluster.local"
          ports:
            - { name: redis, containerPort: 6379 }
          readinessProbe:
            tcpSocket: { port: redis }
            initialDelaySeconds: 2 # lets the first checks find the primary
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 100m
              memory: 64Mi
          volumeMounts:
            - { name: configuration, mountPath: /usr/local/etc/haproxy }
      volumes:
        - name: configuration
          configMap: { name: slotwise-proxy }
