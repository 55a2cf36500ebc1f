{{/* Refuses the combinations of values that values.schema.json cannot express, or cannot explain. */}}
{{- define "slotwise.checkValues" -}}
{{- $name := include "slotwise.name" . -}}
{{- /* The name of a CronJob may have 52 characters, including the suffix "-backup". */ -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,43}[a-z0-9])?$" $name) -}}
  {{- fail (printf "The name %q must start with a letter, and have at most 45 letters, digits and hyphens. Set fullnameOverride." $name) -}}
{{- end -}}

{{- if and (not .Values.storage.enabled) (ne .Values.mode "single") -}}
  {{- fail (printf "A %s needs storage.enabled, because each server keeps its identity and its votes on its volume." .Values.mode) -}}
{{- end -}}

{{- range $resource, $limit := .Values.resources.limits -}}
  {{- $request := get ($.Values.resources.requests | default dict) $resource | default 0 -}}
  {{- if and $limit (gt (include "slotwise.quantity" $request | float64) (include "slotwise.quantity" $limit | float64)) -}}
    {{- fail (printf "resources.requests.%s (%v) is above resources.limits.%s (%v). Set both." $resource $request $resource $limit) -}}
  {{- end -}}
{{- end -}}

{{- range $label, $_ := .Values.podLabels -}}
  {{- if has $label (list "app" "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component") -}}
    {{- fail (printf "podLabels cannot set %q, because the chart sets that label." $label) -}}
  {{- end -}}
{{- end -}}

{{- /* The probes, Services and Jobs rely on these directives. Each is listed with the value to set instead, if there is one. */ -}}
{{- $reserved := dict
  "shards" "shards" "maxmemory" "maxmemory" "requirepass" "auth.existingSecret" "masterauth" "auth.existingSecret"
  "tls-port" "tls.existingSecret" "tls-replication" "tls.existingSecret" "tls-cluster" "tls.existingSecret"
  "cluster-enabled" "mode" "cluster-lossless" "cluster.lossless" "group-name" "group.name" "group-members" "group.members"
  "port" "" "cluster-port" "" "group-sentinel-port" "" "http-port" "" "http-bind" "" "dir" "" "daemonize" ""
-}}
{{- range .Values.directives -}}
  {{- $directive := regexFind "^[^ \t]+" . | lower -}}
  {{- if get $reserved $directive -}}
    {{- fail (printf "directives cannot set %s. Set the value %s instead." $directive (get $reserved $directive)) -}}
  {{- else if hasKey $reserved $directive -}}
    {{- fail (printf "directives cannot set %s, because the chart relies on its setting." $directive) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
Refuses an upgrade that would harm the running servers, or that Kubernetes would reject after Helm has applied a part of it.
"lookup" finds nothing in "helm template", and a rollback renders nothing. The Job in check-size.yaml protects the data in those cases.
*/}}
{{- define "slotwise.checkUpgrade" -}}
{{- $name := include "slotwise.name" . -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
  {{- $arguments := list -}}
  {{- range .spec.template.spec.containers -}}
    {{- if eq .name "slotwise" -}}
      {{- $arguments = .args -}}
    {{- end -}}
  {{- end -}}

  {{- $mode := "single" -}}
  {{- if has "--group-name" $arguments -}}
    {{- $mode = "group" -}}
  {{- else if has "--cluster-enabled" $arguments -}}
    {{- $mode = "cluster" -}}
  {{- end -}}
  {{- if ne $mode $.Values.mode -}}
    {{- fail (printf "%s runs in mode %s, and cannot change to mode %s. Install a second release and move the data." $name $mode $.Values.mode) -}}
  {{- end -}}

  {{- $running := int .spec.replicas -}}
  {{- $wanted := include "slotwise.replicas" $ | int -}}
  {{- if and (eq $mode "cluster") (ne $running $wanted) -}}
    {{- $advice := printf "deploy/kubernetes/cluster/scale.sh %d --name %s -n %s" $wanted $name $.Release.Namespace -}}
    {{- fail (printf "%s has %d pods, but cluster.nodes is %d. Set cluster.nodes=%d, or first move the slots: %s" $name $running $wanted $running $advice) -}}
  {{- end -}}

  {{- if eq $mode "group" -}}
    {{- if ne $running $wanted -}}
      {{- fail (printf "%s has %d members, and an upgrade cannot change group.members to %d." $name $running $wanted) -}}
    {{- end -}}
    {{- $previous := "" -}}
    {{- range $arguments -}}
      {{- if and (eq $previous "--group-name") (ne . $.Values.group.name) -}}
        {{- fail (printf "The group is named %q, and an upgrade cannot change group.name: its members would refuse each other." .) -}}
      {{- end -}}
      {{- $previous = . -}}
    {{- end -}}
  {{- end -}}

  {{- $storage := $.Values.storage -}}
  {{- $isSameStorage := eq (empty .spec.volumeClaimTemplates) (not $storage.enabled) -}}
  {{- range .spec.volumeClaimTemplates -}}
    {{- $isSameSize := eq (include "slotwise.quantity" .spec.resources.requests.storage) (include "slotwise.quantity" $storage.size) -}}
    {{- $isSameClass := eq (.spec.storageClassName | default "") $storage.className -}}
    {{- $isSameStorage = and $isSameStorage $isSameSize $isSameClass -}}
  {{- end -}}
  {{- if not $isSameStorage -}}
    {{- fail (printf "Kubernetes cannot change the storage of the StatefulSet %s. See \"Enlarge the volumes\" in docs/reference/helm.md." $name) -}}
  {{- end -}}
{{- end -}}
{{- end }}
