{{- if ne .Values.mode "single" }}
{{- $name := include "slotwise.name" . -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: {{ quote $name }} }
{{- end }}
