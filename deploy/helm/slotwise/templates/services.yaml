{{- $name := include "slotwise.name" . }}
{{- $service := .Values.service | default dict }}
{{- $isSingle := eq .Values.mode "single" }}
{{- $hasProxy := and (eq .Values.mode "group") .Values.group.proxy.enabled }}
{{- /* A Service that is reachable from outside leaves out the dashboard. The label "app" marks the Service that Prometheus scrapes. */}}
{{- $isExposed := and $isSingle (ne ($service.type | default "ClusterIP") "ClusterIP") -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ quote $name }}
  labels:
    {{- if not $isExposed }}
    app: {{ quote $name }}
    {{- end }}
    {{- include "slotwise.labels" . | nindent 4 }}
  {{- if and $service.annotations (not $hasProxy) }}
  annotations:
    {{- toYaml $service.annotations | nindent 4 }}
  {{- end }}
spec:
  {{- if $isSingle }}
  {{- include "slotwise.serviceExposure" $service | nindent 2 }}
  {{- else }}
  clusterIP: None
  publishNotReadyAddresses: true # no server is ready until all have found each other
  {{- end }}
  selector: { app: {{ quote $name }} }
  ports:
    - { name: redis, port: 6379 }
    {{- if not $isSingle }}
    - { name: bus, port: 16379 }
    {{- end }}
    {{- if not $isExposed }}
    - { name: metrics, port: 9121 }
    {{- end }}
{{- if $isExposed }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-metrics
  labels:
    app: {{ quote $name }}
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  selector: { app: {{ quote $name }} }
  ports:
    - { name: metrics, port: 9121 }
{{- end }}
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
