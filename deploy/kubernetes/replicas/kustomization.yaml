# A primary, two replicas, and three Sentinels that have a replica take over:  kubectl apply -k deploy/kubernetes/replicas
#
# Clients ask the service "sentinel" at port 26379 for the primary "mymaster" (docs/replication.md).
# A failover can lose acknowledged writes. Prefer ../group, which serves the same clients and loses none (docs/failover.md).
resources:
  - servers.yaml
  - sentinels.yaml
  # - monitoring.yaml # needs the Prometheus operator; with a password, apply ../monitoring-password.yaml instead
images:
  - name: slotwise
    newTag: latest
