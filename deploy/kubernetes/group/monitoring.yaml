apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: slotwise
  labels: { app: slotwise }
spec:
  selector:
    matchLabels: { app: slotwise }
  endpoints:
    - { port: metrics, interval: 15s }
