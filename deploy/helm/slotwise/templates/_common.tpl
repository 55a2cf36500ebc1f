{{/*
"helm upgrade --reuse-values" takes the defaults of the previous chart, so a value that is newer than chart 0.6.0 can be missing.
The templates read such a value with parentheses, as in (.Values.service).type, which gives nothing if its parent is missing.
*/}}

{{/* The name of the StatefulSet and its Service, and the prefix of all other names. */}}
{{- define "slotwise.name" -}}
{{- if .Values.fullnameOverride -}}
{{ .Values.fullnameOverride }}
{{- else if contains "slotwise" .Release.Name -}}
{{ .Release.Name }}
{{- else -}}
{{ .Release.Name }}-slotwise
{{- end -}}
{{- end }}

{{/* The number of server pods. */}}
{{- define "slotwise.replicas" -}}
{{ get (dict "single" 1 "group" .Values.group.members "cluster" .Values.cluster.nodes) .Values.mode | int }}
{{- end }}

{{/*
The labels that stay the same in every version of the chart.

Selectors use none of them, but the label "app", whose value is the name of the workload. A selector is immutable, and this one lets the
manifests in deploy/kubernetes, which are generated from the chart, update an installation of any version.
*/}}
{{- define "slotwise.stableLabels" -}}
app.kubernetes.io/name: slotwise
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The labels of every object. */}}
{{- define "slotwise.labels" -}}
{{ include "slotwise.stableLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service | quote }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | quote }}
{{- end }}

{{/* The labels of every pod. They leave out the chart's version, because a new label alone would restart the pods. */}}
{{- define "slotwise.podLabels" -}}
{{ include "slotwise.stableLabels" . }}
{{- with .Values.podLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The fields that the specifications of all pods share. */}}
{{- define "slotwise.podFields" -}}
automountServiceAccountToken: false
{{- range $field, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- if $value }}
{{ toYaml (dict $field $value) }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields of a pod that runs the Slotwise image. */}}
{{- define "slotwise.imagePodFields" -}}
{{ include "slotwise.podFields" . }}
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- end }}

{{/* What the restricted Pod Security level demands of a container, and a read-only root. */}}
{{- define "slotwise.containerSecurity" -}}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The fields of a container that runs the Slotwise image. */}}
{{- define "slotwise.containerFields" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion | toString -}}
{{- $separator := hasPrefix "sha256:" $tag | ternary "@" ":" -}}
image: {{ print .Values.image.repository $separator $tag | quote }}
{{- with .Values.image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{ include "slotwise.containerSecurity" . }}
{{- end }}

{{/* The resources of a container that only runs a shell and redis-cli. A namespace with a quota refuses a container without any. */}}
{{- define "slotwise.scriptResources" -}}
resources:
  requests: { cpu: 5m, memory: 8Mi }
  limits: { memory: 64Mi }
{{- end }}

{{/* The options that redis-cli and slotwise-dump need for TLS, or nothing if TLS is off. */}}
{{- define "slotwise.tlsOptions" -}}
{{- if .Values.tls.existingSecret -}}
--tls --cacert /tls/ca.crt --cert /tls/tls.crt --key /tls/tls.key
{{- end -}}
{{- end }}

{{/* The environment in which "redis-cli $CLI_TLS_OPTIONS" can connect to the servers. */}}
{{- define "slotwise.clientEnvironment" -}}
- name: CLI_TLS_OPTIONS
  value: {{ include "slotwise.tlsOptions" . | quote }}
{{- if include "slotwise.passwordSecret" . }}
- name: REDISCLI_AUTH
  {{ include "slotwise.passwordSource" . }}
{{- end }}
{{- end }}

{{/* The start of every script that talks to the servers. It defines the function "cli". */}}
{{- define "slotwise.scriptPreamble" -}}
[ -n "${REDISCLI_AUTH:-}" ] || unset REDISCLI_AUTH # redis-cli would log in with the empty password
cli() { timeout 10 redis-cli -e ${CLI_TLS_OPTIONS:-} "$@"; }
{{- end }}

{{/* The environment variable that holds the pod's namespace. The manifests in deploy/kubernetes do not know it in advance. */}}
{{- define "slotwise.namespaceVariable" -}}
- name: NAMESPACE
  valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
{{- end }}

{{/* Defines the shell function "address_of", for a cluster. It needs the function "cli" and the variable NAMESPACE. */}}
{{- define "slotwise.defineAddressOf" -}}
{{- $name := include "slotwise.name" . -}}
# address_of NUMBER prints the IP address of that pod, and fails unless the pod itself answers there.
# DNS caches keep the address of a deleted pod, and Kubernetes can give that address to an unrelated server.
address_of() {
    host={{ $name }}-$1.{{ $name }}.$NAMESPACE.svc
    ip=$(getent ahosts "$host" | head -n 1 | cut -d ' ' -f 1)
    [ -n "$ip" ] && cli -h "$ip" cluster nodes | grep myself | grep -qF ",$host" && echo "$ip"
}
{{- end }}

{{/* Shell commands that set the variable "primary" to the host name of a group's primary. */}}
{{- define "slotwise.findPrimary" -}}
address=$(cli -h {{ include "slotwise.name" . }}-sentinel -p 26379 sentinel get-master-addr-by-name {{ squote .Values.group.name }})
primary=$(echo "$address" | head -n 1)
{{- end }}

{{- define "slotwise.tlsVolume" -}}
- name: tls
  secret: { secretName: {{ quote .Values.tls.existingSecret }}, defaultMode: 288 } # 0440
{{- end }}

{{- define "slotwise.tlsMount" -}}
- { name: tls, mountPath: /tls, readOnly: true }
{{- end }}

{{/* The fields of a Service's specification that say who can reach it. The argument is the value "service" or "readOnlyService". */}}
{{- define "slotwise.serviceExposure" -}}
type: {{ .type | default "ClusterIP" }}
{{- with .loadBalancerSourceRanges }}
loadBalancerSourceRanges: {{ toJson . }}
{{- end }}
{{- end }}

{{/* The name of the claim that receives the backups. */}}
{{- define "slotwise.backupClaim" -}}
{{ .Values.backup.existingClaim | default (printf "%s-backups" (include "slotwise.name" .)) }}
{{- end }}
