# The values of the Slotwise chart. docs/reference/helm.md explains them, and what an upgrade can change.

# What to run. The mode of a release cannot be changed later.
#   single    one server
#   group     a primary and its replicas, which fail over by themselves without losing an acknowledged write
#   cluster   several primaries with a replica each, which share the keys and fail over in the same way
mode: single

# The name of the StatefulSet and its Service, and the prefix of all other names.
# By default it is the release's name, followed by "-slotwise" unless it already contains that word.
fullnameOverride: ""

image:
  # Build the image from the Dockerfile, push it to your registry, and give its name here.
  repository: slotwise
  # A tag in quotes, a digest (sha256:...), or both (TAG@sha256:...). The default is the chart's appVersion.
  tag: ""
  # The default is that of Kubernetes: Always for the tag "latest", and otherwise IfNotPresent.
  pullPolicy: ""
# The Secrets that hold credentials for the registry, each as {name: SECRET}.
imagePullSecrets: []

auth:
  # The servers have a password unless this is false. Without one, every pod that can reach them has full access.
  # A release that runs without a password must choose at its upgrade, with true, false or an existingSecret.
  enabled: null
  # The Secret that holds the password. By default the chart generates the Secret NAME once, and never changes or deletes it.
  existingSecret: ""
  # The key of the password in that Secret.
  passwordKey: password
  # The key of a second password that the servers accept too, while you change the password.
  secondPasswordKey: ""
  # If true, the pods start without a password while the existingSecret does not exist.
  optional: false
  # ACL users, each as {name: app, rules: "~app:* +@all -@dangerous"}. By default, a user's password is in the same Secret, under the
  # user's name. A user can have its own existingSecret, passwordKey and secondPasswordKey.
  users: []

tls:
  # A Secret with the keys tls.crt, tls.key and ca.crt. Naming one turns TLS on for clients and between the servers.
  existingSecret: ""
  # Whether clients must present a certificate from the CA in ca.crt.
  requireClientCertificate: true

# The resources of each server. They also determine the next two values.
resources:
  requests:
    cpu: 1
  limits:
    memory: 2Gi
# The number of shards of each server. The default is the CPU limit, or else the CPU request, rounded up.
shards: null
# The server's memory limit in Redis's notation, such as 4gb, 0 for none, or auto for 80 % of the container's memory limit.
# The default is 60 % of what remains of the container's memory limit, or else of its memory request, after subtracting 40 MB.
maxmemory: null

# More configuration for every server. Each item is one line as in redis.conf, such as "maxmemory-policy allkeys-lru".
directives: []

storage:
  # If false, a single server keeps its data in memory only.
  enabled: true
  # The size of each server's volume.
  size: 10Gi
  # The default is the default storage class of the Kubernetes cluster.
  className: ""
  # A PersistentVolumeClaim that a single server uses in place of a new one.
  existingClaim: ""

# The Service to which clients send their writes: NAME, or NAME-primary in a group.
service:
  # ClusterIP, NodePort or LoadBalancer. A cluster, and a group without its proxy, can only have ClusterIP.
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []

# The Service NAME-replicas of a group, which leads through the proxy to the replicas that are in sync.
readOnlyService:
  enabled: false
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []

networkPolicy:
  # Admits only the release's own pods, pods of its namespace with the label NAME-client=true, and the following sources.
  enabled: false
  # More clients, as in the "from" list of a NetworkPolicy.
  clientsFrom: []
  # Who may reach the metrics and the dashboard, such as Prometheus.
  metricsFrom: []
  # More ingress rules for the servers' pods, such as one for the port of an extra container.
  extraIngress: []

group:
  # The name under which Sentinel clients ask for the primary.
  name: mymaster
  # 3 or 5.
  members: 3
  # An HAProxy that forwards to the current primary, for clients that cannot ask a Sentinel.
  proxy:
    enabled: true
    image: haproxy:3.2-alpine
    replicas: 2
    # The DNS domain of the Kubernetes cluster.
    clusterDomain: cluster.local
    resources:
      requests:
        cpu: 100m
        memory: 64Mi
      limits:
        memory: 256Mi
    podSecurityContext:
      runAsNonRoot: true
      runAsUser: 99
      seccompProfile:
        type: RuntimeDefault
    # By default, the proxies prefer different Kubernetes nodes and zones.
    affinity: {}

cluster:
  # The number of pods: an even number, at least 6. Half of them are primaries. Run scale.sh before you change it.
  nodes: 6
  # If false, the cluster fails over as Redis Cluster does, and can lose acknowledged writes.
  lossless: true
  # Whether the cluster moves slots by itself to even out the load. scale.sh relies on that.
  rebalance: true
  # After how many seconds Kubernetes deletes the finished Job that formed the cluster. By default the Job stays.
  createJobTtlSeconds: null

monitoring:
  serviceMonitor:
    # Needs the Prometheus operator.
    enabled: false
    interval: 15s
    # The labels by which your Prometheus selects ServiceMonitors.
    labels: {}
    # With TLS, the name that Prometheus expects in the certificate. The default is NAME.NAMESPACE.svc.
    tlsServerName: ""
  prometheusRule:
    # Installs the alerting rules for this release. Needs the ServiceMonitor.
    enabled: false
    # The labels by which your Prometheus selects rules.
    labels: {}

backup:
  enabled: false
  # In the notation of cron.
  schedule: "0 * * * *"
  # How many of the newest backups to keep.
  keep: 48
  # After how many seconds an unfinished backup fails, or 0 for never. No other backup starts until then.
  deadlineSeconds: 21600
  # A PersistentVolumeClaim to write to. By default the chart creates one, with the following size and storage class.
  existingClaim: ""
  size: 50Gi
  className: ""
  resources:
    requests:
      cpu: 500m
      memory: 64Mi
    limits:
      memory: 256Mi

# These apply to all pods of the release.
nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
podLabels: {}

# This applies to all pods except the proxies.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 0
  fsGroup: 0
  seccompProfile:
    type: RuntimeDefault

# These apply to the servers only. Without an affinity, the servers prefer different Kubernetes nodes and zones.
affinity: {}
topologySpreadConstraints: []
podAnnotations: {}
# How long a server may take to hand over and to save its data before it is killed.
terminationGracePeriodSeconds: 120
# More volumes for the servers, such as a Secret that an "include" directive reads.
extraVolumes: []
extraVolumeMounts: []
# More environment variables for the server's container, and more containers for its pod, in the notation of Kubernetes.
extraEnv: []
extraContainers: []
extraInitContainers: []
# Changes to the timing of the probes, such as {timeoutSeconds: 5, failureThreshold: 10}.
startupProbe: {}
readinessProbe: {}
livenessProbe: {}

# If true, an upgrade may restart servers while others are not ready, remove or replace the password, or turn TLS off.
# Give it with --set for one upgrade, and keep it out of your values file.
allowUnsafeUpgrade: false
