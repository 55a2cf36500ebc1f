# A primary, two replicas, and three Sentinels that have a replica take over:  kubectl apply -k deploy/kubernetes/replicas
#
# Clients ask the service "sentinel" at port 26379 for the primary "mymaster" (docs/replication.md).
resources:
  - servers.yaml
  - sentinels.yaml
  - monitoring.yaml # remove this line where there is no Prometheus operator
images:
  - name: slotwise
    newTag: latest
