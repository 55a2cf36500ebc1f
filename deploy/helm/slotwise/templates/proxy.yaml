{{- if and (eq .Values.mode "group") .Values.group.proxy.enabled }}
{{- $name := include "slotwise.name" . }}
{{- $proxy := .Values.group.proxy }}
{{- $service := .Values.service | default dict }}
{{- $readOnlyService := .Values.readOnlyService | default dict }}
{{- $configuration := include "slotwise.haproxyConfiguration" . -}}
# For clients that cannot ask a Sentinel. HAProxy forwards to the member whose /primary answers 200.
# After a handover, writes get READONLY until its next check.
#
# A Service cannot select that member by itself: the readiness probe would have to fail on the replicas, which stops rolling updates.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-primary
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "slotwise.serviceExposure" $service | nindent 2 }}
  selector: { app: {{ $name }}-proxy }
  ports:
    - { name: redis, port: 6379 }
{{- if $readOnlyService.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-replicas
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
  {{- with $readOnlyService.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "slotwise.serviceExposure" $readOnlyService | nindent 2 }}
  selector: { app: {{ $name }}-proxy }
  ports:
    - { name: redis, port: 6379, targetPort: replicas }
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-proxy
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
data:
  haproxy.cfg: |
    {{- $configuration | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-proxy
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: {{ $name }}-proxy }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-proxy
  labels:
    app: {{ $name }}-proxy
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  replicas: {{ int $proxy.replicas }}
  selector:
    matchLabels: { app: {{ $name }}-proxy }
  template:
    metadata:
      labels:
        app: {{ $name }}-proxy
        app.kubernetes.io/component: proxy
        {{- include "slotwise.podLabels" . | nindent 8 }}
      annotations:
        checksum/configuration: {{ sha256sum $configuration | quote }} # HAProxy reads its configuration only at startup
    spec:
      {{- include "slotwise.podFields" . | nindent 6 }}
      securityContext:
        {{- toYaml $proxy.podSecurityContext | nindent 8 }}
      affinity:
        {{- if $proxy.affinity }}
        {{- toYaml $proxy.affinity | nindent 8 }}
        {{- else }}
        {{- include "slotwise.spread" (printf "%s-proxy" $name) | nindent 8 }}
        {{- end }}
      containers:
        - name: haproxy
          image: {{ quote $proxy.image }}
          {{- include "slotwise.containerSecurity" . | nindent 10 }}
          env:
            {{- include "slotwise.namespaceVariable" . | nindent 12 }}
            - name: IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: CLUSTER_DOMAIN # HAProxy ignores the search list of resolv.conf
              value: {{ quote $proxy.clusterDomain }}
          ports:
            - { name: redis, containerPort: 6379 }
            {{- if $readOnlyService.enabled }}
            - { name: replicas, containerPort: 6380 }
            {{- end }}
          readinessProbe:
            tcpSocket: { port: redis }
            initialDelaySeconds: 2 # lets the first checks find the primary
          resources:
            {{- toYaml $proxy.resources | nindent 12 }}
          volumeMounts:
            - { name: configuration, mountPath: /usr/local/etc/haproxy }
      volumes:
        - name: configuration
          configMap: { name: {{ $name }}-proxy }
{{- end }}
