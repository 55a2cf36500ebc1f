{{- define "slotwise.serverPod" -}}
{{- $name := include "slotwise.name" . }}
{{- $isSingle := eq .Values.mode "single" }}
{{- $isGroup := eq .Values.mode "group" }}
{{- $isCluster := eq .Values.mode "cluster" -}}
metadata:
  labels:
    app: {{ quote $name }}
    app.kubernetes.io/component: server
    {{- include "slotwise.podLabels" . | nindent 4 }}
  {{- with .Values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }} # long enough for a last save
  {{- include "slotwise.imagePodFields" . | nindent 2 }}
  {{- if .Values.affinity }}
  affinity:
    {{- toYaml .Values.affinity | nindent 4 }}
  {{- else if not $isSingle }}
  affinity:
    {{- include "slotwise.spreadOverNodes" $name | nindent 4 }}
  {{- end }}
  {{- with .Values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  containers:
    - name: slotwise
      {{- include "slotwise.containerFields" . | nindent 6 }}
      args:
        {{- include "slotwise.arguments" . | trim | nindent 8 }}
      env:
        {{- if not $isSingle }}
        - name: NAMESPACE # clients are given the servers' names, and must resolve them in any namespace
          valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
        {{- end }}
        {{- if $isCluster }}
        - name: POD
          valueFrom: { fieldRef: { fieldPath: metadata.name } }
        - name: IP
          valueFrom: { fieldRef: { fieldPath: status.podIP } }
        {{- end }}
        {{- if .Values.auth.existingSecret }}
        - name: SLOTWISE_PASSWORD
          {{ include "slotwise.passwordSource" . }}
        {{- end }}
        {{- include "slotwise.clientEnvironment" . | nindent 8 }}
      ports:
        - { name: redis, containerPort: 6379 }
        {{- if not $isSingle }}
        - { name: bus, containerPort: 16379 }
        {{- end }}
        {{- if $isGroup }}
        - { name: sentinel, containerPort: 26379 }
        {{- end }}
        - { name: metrics, containerPort: 9121 }
      # The server answers the probes over plain HTTP and without a password, whatever it demands of other clients.
      {{- if $isSingle }}
      startupProbe: # allows an hour for loading a large data set
        httpGet: { path: /ready, port: metrics }
        periodSeconds: 10
        failureThreshold: 360
      {{- else }}
      startupProbe:
        httpGet: { path: /health, port: metrics }
        periodSeconds: 5
        failureThreshold: 60
      {{- end }}
      readinessProbe: # fails until the server has its data, so that a rolling update or an eviction waits for that
        httpGet: { path: /ready, port: metrics }
        periodSeconds: 5
      livenessProbe:
        httpGet: { path: /health, port: metrics }
        periodSeconds: 10
        failureThreshold: 6
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - { name: data, mountPath: /data }
        {{- if .Values.tls.existingSecret }}
        {{- include "slotwise.tlsMount" . | nindent 8 }}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- if $isCluster }}
    # Pods come back with new addresses. A node that cannot reach all others looks up the first six by name, and introduces itself again.
    - name: meet
      {{- include "slotwise.containerFields" . | nindent 6 }}
      command:
        - sh
        - -uc
        - |
          {{- include "slotwise.scriptPreamble" . | nindent 10 }}
          trap 'exit 0' TERM # PID 1 ignores a signal that it does not handle
          while sleep 10 & wait $!; do
              cli cluster nodes | grep -q disconnected || continue
              for number in 0 1 2 3 4 5; do
                  ip=$(getent hosts "{{ $name }}-$number.{{ $name }}" | cut -d ' ' -f 1)
                  [ -z "$ip" ] || cli cluster meet "$ip" 6379 >/dev/null
              done
          done
      env:
        {{- include "slotwise.clientEnvironment" . | nindent 8 }}
      {{- include "slotwise.scriptResources" . | nindent 6 }}
      {{- if .Values.tls.existingSecret }}
      volumeMounts:
        {{- include "slotwise.tlsMount" . | nindent 8 }}
      {{- end }}
    {{- end }}
  {{- if or (not .Values.storage.enabled) .Values.tls.existingSecret .Values.extraVolumes }}
  volumes:
    {{- if not .Values.storage.enabled }}
    - { name: data, emptyDir: {} }
    {{- end }}
    {{- if .Values.tls.existingSecret }}
    {{- include "slotwise.tlsVolume" . | nindent 4 }}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- end }}
{{- end }}

{{- include "slotwise.checkValues" . }}
{{- include "slotwise.checkUpgrade" . }}
{{- $name := include "slotwise.name" . }}
{{- $isSingle := eq .Values.mode "single" }}
{{- $isGroup := eq .Values.mode "group" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels:
    app: {{ quote $name }}
    {{- include "slotwise.labels" . | nindent 4 }}
  {{- if not $isSingle }}
  annotations: { slotwise/pod-checksum: {{ include "slotwise.serverPod" . | sha256sum | quote }} } # shows whether an upgrade restarts the pods
  {{- end }}
spec:
  serviceName: {{ quote $name }}
  {{- if $isSingle }}
  replicas: 1
  {{- else if $isGroup }}
  replicas: {{ include "slotwise.replicas" . }} # as many as --group-members lists
  podManagementPolicy: Parallel
  minReadySeconds: 30 # a restarted member may be the next primary, and DNS caches keep its old address for this long
  {{- else }}
  replicas: {{ include "slotwise.replicas" . }} # run scale.sh before you change this
  podManagementPolicy: Parallel
  minReadySeconds: 10 # a restarted replica must have caught up before its primary stops
  {{- end }}
  selector:
    matchLabels: { app: {{ quote $name }} }
  template:
    {{- include "slotwise.serverPod" . | nindent 4 }}
  {{- if .Values.storage.enabled }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.storage.size }} }
  {{- end }}
