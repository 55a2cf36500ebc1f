# Generated from deploy/helm/slotwise by tools/manifests.sh. Edit your own copy freely; in the repository, change the chart.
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
