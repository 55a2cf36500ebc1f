# A cluster of three primaries with a replica each, which forms itself:  kubectl apply -k deploy/kubernetes/cluster
#
# A failover can lose acknowledged writes. Prefer ../cluster-lossless, which loses none and can be scaled.
resources:
  - nodes.yaml
  - create.yaml
  # - monitoring.yaml # needs the Prometheus operator; with a password, apply ../monitoring-password.yaml instead
images:
  - name: slotwise
    newTag: latest
