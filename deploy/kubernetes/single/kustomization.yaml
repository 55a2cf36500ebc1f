# One server that keeps its data:  kubectl apply -k deploy/kubernetes/single
resources:
  - slotwise.yaml
  # - monitoring.yaml # needs the Prometheus operator; with a password, apply ../monitoring-password.yaml instead
images:
  - name: slotwise
    newTag: latest
