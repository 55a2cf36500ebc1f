# For the Prometheus operator, instead of an example's monitoring.yaml, if the Secret "slotwise" sets a password:
#
#   kubectl apply -f deploy/kubernetes/monitoring-password.yaml
apiVersion: v1
kind: Secret # a ServiceMonitor takes the user's name only from a Secret
metadata:
  name: slotwise-monitoring
stringData:
  username: default
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: slotwise
  labels: { app: slotwise }
spec:
  selector:
    matchLabels: { app: slotwise }
  endpoints:
    - port: metrics
      interval: 15s
      basicAuth:
        username: { name: slotwise-monitoring, key: username }
        password: { name: slotwise, key: password }
