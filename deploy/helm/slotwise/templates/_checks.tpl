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

{{- if and .Values.storage.existingClaim (or (ne .Values.mode "single") (not .Values.storage.enabled)) -}}
  {{- fail (printf "storage.existingClaim needs mode single and storage.enabled. Several servers use the claims data-%s-0, -1 and so on if those exist." $name) -}}
{{- end -}}

{{- $hasProxy := and (eq .Values.mode "group") .Values.group.proxy.enabled -}}
{{- if and (ne .Values.mode "single") (not $hasProxy) (ne ((.Values.service).type | default "ClusterIP") "ClusterIP") -}}
  {{- fail "service.type needs a single server or a group's proxy. Other clients are sent to the addresses of pods, which a Service cannot expose." -}}
{{- end -}}
{{- if and (.Values.readOnlyService).enabled (not $hasProxy) -}}
  {{- fail "readOnlyService needs mode group and group.proxy.enabled. The clients of a cluster find its replicas by themselves." -}}
{{- end -}}
{{- range $value := list "service" "readOnlyService" -}}
  {{- $service := get $.Values $value | default dict -}}
  {{- if and $service.loadBalancerSourceRanges (ne (toString $service.type) "LoadBalancer") -}}
    {{- fail (printf "%s.loadBalancerSourceRanges needs %s.type=LoadBalancer." $value $value) -}}
  {{- end -}}
{{- end -}}

{{- if and (.Values.monitoring.prometheusRule).enabled (not .Values.monitoring.serviceMonitor.enabled) -}}
  {{- fail "monitoring.prometheusRule needs monitoring.serviceMonitor.enabled, because the rules select the metrics that it scrapes." -}}
{{- end -}}

{{- range .Values.extraEnv -}}
  {{- if has .name (list "SLOTWISE_PASSWORD" "SLOTWISE_SECOND_PASSWORD" "REDISCLI_AUTH" "CLI_TLS_OPTIONS" "NAMESPACE" "POD" "IP") -}}
    {{- fail (printf "extraEnv cannot set %s, because the chart sets that variable." .name) -}}
  {{- end -}}
{{- end -}}

{{- include "slotwise.checkUsers" . -}}
{{- include "slotwise.checkPasswordKeys" . -}}

{{- range $resource, $limit := .Values.resources.limits -}}
  {{- $request := get ($.Values.resources.requests | default dict) $resource | default 0 -}}
  {{- if and $limit (gt (include "slotwise.quantity" $request | float64) (include "slotwise.quantity" $limit | float64)) -}}
    {{- fail (printf "resources.requests.%s (%v) is above resources.limits.%s (%v). Set both." $resource $request $resource $limit) -}}
  {{- end -}}
{{- end -}}

{{- $memoryLimit := get (.Values.resources.limits | default dict) "memory" -}}
{{- $maxmemory := include "slotwise.maxmemory" . -}}
{{- if and $memoryLimit $maxmemory -}}
  {{- if gt (include "slotwise.redisBytes" $maxmemory | float64) (include "slotwise.quantity" $memoryLimit | float64) -}}
    {{- fail (printf "maxmemory (%s) is above resources.limits.memory (%v), so the server would be killed before it is full." $maxmemory $memoryLimit) -}}
  {{- end -}}
{{- end -}}

{{- range $value, $size := dict "storage.size" .Values.storage.size "backup.size" .Values.backup.size -}}
  {{- if lt (include "slotwise.quantity" $size | float64) 1e6 -}}
    {{- fail (printf "%s is %v, which is less than a megabyte. Give it a unit, as in 10Gi." $value $size) -}}
  {{- end -}}
{{- end -}}

{{- if regexMatch "@|:[^/]*$" .Values.image.repository -}}
  {{- fail (printf "image.repository (%s) includes a tag or a digest. Move that part to image.tag." .Values.image.repository) -}}
{{- end -}}
{{- /* A number cannot be turned back into the tag: YAML reads 1.0 as 1, and 1.10 as 1.1. */ -}}
{{- if not (kindIs "string" .Values.image.tag) -}}
  {{- fail "image.tag was read as a number. Put it in quotes in a values file, or use --set-string image.tag=TAG." -}}
{{- end -}}

{{- /* A node of 0.6.0 does not find its peers at new addresses, and no server of 0.6.0 has a second password or the path /replica. */ -}}
{{- $needsNewServer := or (eq .Values.mode "cluster") .Values.auth.secondPasswordKey (.Values.readOnlyService).enabled -}}
{{- if and $needsNewServer (eq (include "slotwise.minorVersion" (print ":" .Values.image.tag)) "6") -}}
  {{- fail (printf "image.tag is %s, but this chart needs Slotwise 0.7.0 for these values. Upgrade the image together with the chart." .Values.image.tag) -}}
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
  {{- $environment := list -}}
  {{- range .spec.template.spec.containers -}}
    {{- if eq .name "slotwise" -}}
      {{- $arguments = .args -}}
      {{- $environment = .env -}}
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
  {{- $isSameStorage := eq (empty .spec.volumeClaimTemplates) (or (not $storage.enabled) (not (empty $storage.existingClaim))) -}}
  {{- range .spec.volumeClaimTemplates -}}
    {{- $isSameSize := eq (include "slotwise.quantity" .spec.resources.requests.storage) (include "slotwise.quantity" $storage.size) -}}
    {{- $isSameClass := eq (.spec.storageClassName | default "") $storage.className -}}
    {{- $isSameStorage = and $isSameStorage $isSameSize $isSameClass -}}
  {{- end -}}
  {{- if not $isSameStorage -}}
    {{- fail (printf "Kubernetes cannot change the storage of the StatefulSet %s. See \"Enlarge the volumes\" in docs/reference/helm.md." $name) -}}
  {{- end -}}

  {{- include "slotwise.checkPasswordChange" (dict "root" $ "environment" $environment) -}}

  {{- if not $.Values.allowUnsafeUpgrade -}}
    {{- $advice := "Pass all of the release's values with --values. If you do want that change, add --set allowUnsafeUpgrade=true." -}}
    {{- range .spec.template.spec.volumes -}}
      {{- $claim := dig "persistentVolumeClaim" "claimName" "" . -}}
      {{- if and (eq .name "data") $claim (ne $claim ($storage.existingClaim | default "")) -}}
        {{- fail (printf "These values would take the claim %s and its data from %s, because storage.existingClaim differs. %s" $claim $name $advice) -}}
      {{- end -}}
    {{- end -}}
    {{- if and (has "--tls-port" $arguments) (not $.Values.tls.existingSecret) -}}
      {{- fail (printf "These values would turn TLS off for %s, because tls.existingSecret is empty. %s" $name $advice) -}}
    {{- end -}}

    {{- /* With the podManagementPolicy Parallel, Kubernetes stops a pod for an update even while another one is down. */ -}}
    {{- $ready := dig "status" "readyReplicas" 0 . | int -}}
    {{- $restartsPods := ne (dig "metadata" "annotations" "slotwise/pod-checksum" "" .) (include "slotwise.serverPod" $ | sha256sum) -}}
    {{- if and (ne $mode "single") $restartsPods (lt $ready $running) -}}
      {{- $advice = "Wait until all are ready. If this upgrade is the repair, add --set allowUnsafeUpgrade=true." -}}
      {{- fail (printf "Only %d of the %d servers of %s are ready, and these values would restart servers. %s" $ready $running $name $advice) -}}
    {{- end -}}
    {{- /* These checks compare the values with the StatefulSet, so they say nothing about pods of an earlier revision. */ -}}
    {{- $updated := dig "status" "updatedReplicas" 0 . | int -}}
    {{- if and (ne $mode "single") $restartsPods (lt $updated $running) -}}
      {{- $advice = "Wait until it has finished. If this upgrade is the repair, add --set allowUnsafeUpgrade=true." -}}
      {{- fail (printf "The previous upgrade has reached only %d of the %d servers of %s. %s" $updated $running $name $advice) -}}
    {{- end -}}

    {{- if and (eq $mode "cluster") (not (has "--tls-port" $arguments)) -}}
      {{- include "slotwise.checkBusLogin" (dict "root" $ "pod" .spec.template.spec) -}}
    {{- end -}}
  {{- end -}}
{{- else -}}
  {{- include "slotwise.checkRename" . -}}
  {{- include "slotwise.checkPasswordOfKeptVolumes" . -}}
{{- end -}}
{{- end }}

{{/* The minor version that the tag of an image states, such as 6 for "slotwise:v0.6.0-arm64", or nothing. */}}
{{- define "slotwise.minorVersion" -}}
{{ splitList "@" . | first | regexFind ":v?0[.][0-9]+[.][0-9]+[^/:]*$" | regexFind "[.][0-9]+" | trimPrefix "." }}
{{- end }}

{{/*
Refuses to upgrade a cluster without TLS from 0.6.0 if the new nodes would demand a login on the bus, which the old ones do not know.
The arguments are "root", and "pod", which is the specification of the running pods.
*/}}
{{- define "slotwise.checkBusLogin" -}}
{{- $server := first .pod.containers -}}
{{- /* The container "meet" shows that the pods are from the chart or the manifests of 0.6.0. Their image may be newer all the same. */ -}}
{{- $runsOld := false -}}
{{- range .pod.containers -}}
  {{- if and (eq .name "meet") (lt (include "slotwise.minorVersion" $server.image | int) 7) -}}
    {{- $runsOld = true -}}
  {{- end -}}
{{- end -}}

{{- $hasStep := false -}}
{{- range .root.Values.directives -}}
  {{- $hasStep = or $hasStep (regexMatch "(?i)^cluster-bus-port-protected-mode[ \t]+[\"']?no" .) -}}
{{- end -}}
{{- $running := dict "namespace" .root.Release.Namespace "environment" $server.env "variable" "SLOTWISE_PASSWORD" -}}
{{- if and $runsOld (include "slotwise.passwordIdentity" $running) (not $hasStep) -}}
  {{- $name := include "slotwise.name" .root -}}
  {{- $step := "Add \"cluster-bus-port-protected-mode no\" to directives for this upgrade, and remove it in a second upgrade." -}}
  {{- fail (printf "The nodes of %s are older than 0.7.0 and cannot log in on the cluster bus, so upgraded nodes would refuse them. %s" $name $step) -}}
{{- end -}}
{{- end }}

{{/* "true" if a single server's StatefulSet does not replace a pod that is not ready, as those of chart 0.6.0 do not. Otherwise nothing. */}}
{{- define "slotwise.keepsBrokenPod" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "slotwise.name" .) -}}
{{- if eq (dig "spec" "podManagementPolicy" "" $running) "OrderedReady" }}true{{ end -}}
{{- end }}

{{/*
Refuses an upgrade if the release's servers run under another name.
A parent chart can include this chart several times, each under an alias. The label helm.sh/chart starts with that alias.
*/}}
{{- define "slotwise.checkRename" -}}
{{- if .Release.IsUpgrade -}}
  {{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items -}}
    {{- $labels := .metadata.labels | default dict -}}
    {{- $isOfThisRelease := eq (get $labels "app.kubernetes.io/instance") $.Release.Name -}}
    {{- $isOfThisChart := regexMatch (printf "^%s-[0-9]+[.]" $.Chart.Name) (get $labels "helm.sh/chart") -}}
    {{- if and $isOfThisRelease $isOfThisChart -}}
      {{- $old := .metadata.name -}}
      {{- fail (printf "These values would replace %s with %s, whose volumes are empty. Set fullnameOverride=%s." $old (include "slotwise.name" $) $old) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}
