{{- if .Values.monitoring.serviceMonitor.enabled }}
{{- $name := include "slotwise.name" . }}
{{- $monitor := .Values.monitoring.serviceMonitor }}
{{- if include "slotwise.passwordSecret" . -}}
apiVersion: v1
kind: Secret # a ServiceMonitor takes the user's name only from a Secret
metadata:
  name: {{ $name }}-monitoring
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
stringData:
  username: default
---
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote $name }}
  labels:
    {{- $labels := include "slotwise.labels" . | fromYaml | merge (dict "app" $name) }}
    {{- mergeOverwrite $labels $monitor.labels | toYaml | nindent 4 }}
spec:
  jobLabel: app
  selector:
    matchLabels: { app: {{ quote $name }} }
  endpoints:
    - port: metrics
      interval: {{ quote $monitor.interval }}
      {{- with include "slotwise.passwordSecret" . }}
      basicAuth:
        username: { name: {{ $name }}-monitoring, key: username }
        password: { name: {{ quote . }}, key: {{ quote $.Values.auth.passwordKey }} }
      {{- end }}
      {{- with .Values.tls.existingSecret }}
      scheme: https
      tlsConfig:
        serverName: {{ $monitor.tlsServerName | default (printf "%s.%s.svc" $name $.Release.Namespace) | quote }}
        ca: { secret: { name: {{ quote . }}, key: ca.crt } }
        {{- if $.Values.tls.requireClientCertificate }}
        cert: { secret: { name: {{ quote . }}, key: tls.crt } }
        keySecret: { name: {{ quote . }}, key: tls.key }
        {{- end }}
      {{- end }}
{{- end }}
