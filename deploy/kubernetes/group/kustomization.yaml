# A standalone group of three, which forms itself and loses no acknowledged write in a failover:  kubectl apply -k deploy/kubernetes/group
#
# Sentinel clients ask the service "slotwise-sentinel" at port 26379 for the primary "jobs" (docs/failover.md). With a password, they need it
# for that port too. Other clients connect to the service "slotwise-primary" at port 6379.
resources:
  - members.yaml
  - proxy.yaml # only for "slotwise-primary"
  # - monitoring.yaml # needs the Prometheus operator; with a password, apply ../monitoring-password.yaml instead
images:
  - name: slotwise
    newTag: latest
