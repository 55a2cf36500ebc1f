{{- $name := include "slotwise.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels:
    app: {{ quote $name }}
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  {{- if ne .Values.mode "single" }}
  clusterIP: None
  publishNotReadyAddresses: true # no server is ready until all have found each other
  {{- end }}
  selector: { app: {{ quote $name }} }
  ports:
    - { name: redis, port: 6379 }
    {{- if ne .Values.mode "single" }}
    - { name: bus, port: 16379 }
    {{- end }}
    - { name: metrics, port: 9121 }
{{- if eq .Values.mode "group" }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-sentinel
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  selector: { app: {{ quote $name }} }
  ports:
    - { name: sentinel, port: 26379 }
{{- end }}
