{{- /*
The seconds between the return of one server and the stop of the next. In a group, the restarted member may be the next primary, and DNS
caches keep its old address for this long. In a cluster, a restarted replica must have caught up before its primary stops.
*/}}
{{- define "slotwise.pauseSeconds" -}}
{{ eq .Values.mode "group" | ternary 30 10 }}
{{- end }}

{{- /* The fields of a probe. The arguments are "path", "defaults" and "changes", of which the last two hold the timing. */}}
{{- define "slotwise.probe" -}}
httpGet: { path: {{ .path }}, port: metrics }
{{- range $field, $number := mergeOverwrite .defaults (.changes | default dict) }}
{{ $field }}: {{ int $number }}
{{- end }}
{{- end }}

{{- define "slotwise.serverPod" -}}
{{- $name := include "slotwise.name" . }}
{{- $isSingle := eq .Values.mode "single" }}
{{- $isGroup := eq .Values.mode "group" }}
{{- $isCluster := eq .Values.mode "cluster" }}
{{- $pausesItself := and (not $isSingle) (semverCompare "<1.34.0-0" .Capabilities.KubeVersion.Version) }}
{{- $ownPause := $pausesItself | ternary (include "slotwise.pauseSeconds" .) 0 -}}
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
  terminationGracePeriodSeconds: {{ add .Values.terminationGracePeriodSeconds $ownPause }} # long enough for a last save
  {{- include "slotwise.imagePodFields" . | nindent 2 }}
  {{- if .Values.affinity }}
  affinity:
    {{- toYaml .Values.affinity | nindent 4 }}
  {{- else if not $isSingle }}
  affinity:
    {{- include (ternary "slotwise.spreadPairs" "slotwise.spread" $isCluster) $name | nindent 4 }}
  {{- end }}
  {{- with .Values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- if or .Values.auth.users .Values.extraInitContainers }}
  initContainers:
    {{- if .Values.auth.users }}
    {{- include "slotwise.usersContainer" . | nindent 4 }}
    {{- end }}
    {{- with .Values.extraInitContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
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
        {{- with include "slotwise.passwordVariables" . }}
        {{- . | nindent 8 }}
        {{- end }}
        {{- include "slotwise.clientEnvironment" . | nindent 8 }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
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
        {{- $timing := dict "periodSeconds" 1 "failureThreshold" 3600 }}
        {{- include "slotwise.probe" (dict "path" "/ready" "defaults" $timing "changes" .Values.startupProbe) | nindent 8 }}
      {{- else }}
      startupProbe:
        {{- $timing := dict "periodSeconds" 1 "failureThreshold" 300 }}
        {{- include "slotwise.probe" (dict "path" "/health" "defaults" $timing "changes" .Values.startupProbe) | nindent 8 }}
      {{- end }}
      readinessProbe: # fails until the server has its data, so that a rolling update or an eviction waits for that
        {{- $timing := dict "periodSeconds" 2 "failureThreshold" 7 }}
        {{- if $pausesItself }}
        {{- $timing = set $timing "initialDelaySeconds" 10 }}
        # The delay is the only pause while the pods that are being replaced lack the preStop hook below.
        {{- end }}
        {{- include "slotwise.probe" (dict "path" "/ready" "defaults" $timing "changes" .Values.readinessProbe) | nindent 8 }}
      livenessProbe:
        {{- $timing = dict "periodSeconds" 10 "failureThreshold" 6 }}
        {{- include "slotwise.probe" (dict "path" "/health" "defaults" $timing "changes" .Values.livenessProbe) | nindent 8 }}
      {{- if $pausesItself }}
      # Before 1.34, Kubernetes ignores minReadySeconds here, and deletes the next pod at once. The server therefore keeps serving for that long.
      lifecycle:
        preStop:
          exec: { command: [sleep, {{ quote $ownPause }}] }
      {{- end }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - { name: data, mountPath: /data }
        {{- if .Values.tls.existingSecret }}
        {{- include "slotwise.tlsMount" . | nindent 8 }}
        {{- end }}
        {{- if .Values.auth.users }}
        - { name: slotwise-users, mountPath: /run/slotwise-users, readOnly: true }
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with .Values.extraContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- if or (not .Values.storage.enabled) .Values.storage.existingClaim .Values.auth.users .Values.tls.existingSecret .Values.extraVolumes }}
  volumes:
    {{- if not .Values.storage.enabled }}
    - { name: data, emptyDir: {} }
    {{- else if .Values.storage.existingClaim }}
    - { name: data, persistentVolumeClaim: { claimName: {{ quote .Values.storage.existingClaim }} } }
    {{- end }}
    {{- if .Values.auth.users }}
    - { name: slotwise-users, emptyDir: { medium: Memory } }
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
{{- $isGroup := eq .Values.mode "group" }}
{{- /*
The policy is immutable, and chart 0.6.0 did not state it for a single server. If a later revision of such a release stated it, a rollback to
the old revision would try to remove it, and fail. So the chart states the policy only for a StatefulSet that it has created with that policy.
*/}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $statesPolicy := or (not $running) (dig "metadata" "annotations" "slotwise/states-policy" "" $running) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels:
    app: {{ quote $name }}
    {{- include "slotwise.labels" . | nindent 4 }}
  {{- if not $isSingle }}
  annotations: { slotwise/pod-checksum: {{ include "slotwise.serverPod" . | sha256sum | quote }} } # shows whether an upgrade restarts the pods
  {{- else if $statesPolicy }}
  annotations: { slotwise/states-policy: "true" }
  {{- end }}
spec:
  serviceName: {{ quote $name }}
  {{- if $isSingle }}
  replicas: 1
  {{- if $statesPolicy }}
  podManagementPolicy: Parallel # otherwise neither an update nor a rollback replaces a pod that cannot start
  {{- end }}
  {{- else if $isGroup }}
  replicas: {{ include "slotwise.replicas" . }} # as many as --group-members lists
  podManagementPolicy: Parallel
  minReadySeconds: {{ include "slotwise.pauseSeconds" . }} # a restarted member may be the next primary, and DNS caches keep its old address for this long
  {{- else }}
  replicas: {{ include "slotwise.replicas" . }} # run scale.sh before you change this
  podManagementPolicy: Parallel
  minReadySeconds: {{ include "slotwise.pauseSeconds" . }} # a restarted replica must have caught up before its primary stops
  {{- end }}
  selector:
    matchLabels: { app: {{ quote $name }} }
  template:
    {{- include "slotwise.serverPod" . | nindent 4 }}
  {{- if and .Values.storage.enabled (not .Values.storage.existingClaim) }}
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
