{{- /* The sources that may connect as clients. The release's own pods include the proxies, the Jobs and the pod of "helm test". */}}
{{- define "slotwise.clientSources" -}}
- podSelector:
    matchLabels:
      {{- include "slotwise.stableLabels" . | nindent 6 }}
- podSelector:
    matchLabels: { {{ include "slotwise.name" . }}-client: "true" }
{{- with .Values.networkPolicy.clientsFrom }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- if (.Values.networkPolicy).enabled }}
{{- $name := include "slotwise.name" . }}
{{- $isGroup := eq .Values.mode "group" }}
{{- $hasProxy := and $isGroup .Values.group.proxy.enabled -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: { app: {{ quote $name }} }
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 6379
        {{- if $isGroup }}
        - port: 26379
        {{- end }}
      from:
        {{- include "slotwise.clientSources" . | nindent 8 }}
    {{- if ne .Values.mode "single" }}
    - ports:
        - port: 16379
      from:
        - podSelector:
            matchLabels: { app: {{ quote $name }} }
    {{- end }}
    {{- /* A rule with an empty list of sources would admit everyone. */}}
    {{- if or $hasProxy .Values.networkPolicy.metricsFrom }}
    - ports:
        - port: 9121
      from:
        {{- if $hasProxy }}
        - podSelector:
            matchLabels: { app: {{ $name }}-proxy }
        {{- end }}
        {{- with .Values.networkPolicy.metricsFrom }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- if $hasProxy }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}-proxy
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: { app: {{ $name }}-proxy }
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 6379
        {{- if (.Values.readOnlyService).enabled }}
        - port: 6380
        {{- end }}
      from:
        {{- include "slotwise.clientSources" . | nindent 8 }}
{{- end }}
{{- end }}
