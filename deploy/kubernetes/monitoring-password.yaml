# Generated from deploy/helm/slotwise by tools/manifests.sh. Edit your own copy freely; in the repository, change the chart.
apiVersion: v1
kind: Secret # a ServiceMonitor takes the user's name only from a Secret
metadata:
  name: slotwise-monitoring
  labels:
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
stringData:
  username: default
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: "slotwise"
  labels:
    app: slotwise
    app.kubernetes.io/instance: slotwise
    app.kubernetes.io/name: slotwise
spec:
  jobLabel: app
  selector:
    matchLabels: { app: "slotwise" }
  endpoints:
    - port: metrics
      interval: "15s"
      basicAuth:
        username: { name: slotwise-monitoring, key: username }
        password: { name: "slotwise", key: "password" }
