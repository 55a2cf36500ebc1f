{{/* The name of the Secret that holds the password, or nothing if the user has turned the password off. */}}
{{- define "slotwise.passwordSecret" -}}
{{- if ne (toString .Values.auth.enabled) "false" -}}
{{ .Values.auth.existingSecret | default (include "slotwise.name" .) }}
{{- end -}}
{{- end }}

{{/* "true" if the chart has to provide that Secret, and otherwise nothing. */}}
{{- define "slotwise.generatesPassword" -}}
{{- if and (include "slotwise.passwordSecret" .) (not .Values.auth.existingSecret) }}true{{ end -}}
{{- end }}

{{/* The source of an environment variable that holds the password. A generated Secret is never optional. */}}
{{- define "slotwise.passwordSource" -}}
{{- $secret := include "slotwise.passwordSecret" . -}}
{{- $isOptional := and .Values.auth.optional (not (empty .Values.auth.existingSecret)) -}}
valueFrom: { secretKeyRef: { name: {{ quote $secret }}, key: {{ quote .Values.auth.passwordKey }}, optional: {{ $isOptional }} } }
{{- end }}

{{/* The environment variables from which a server takes the passwords of the default user. */}}
{{- define "slotwise.passwordVariables" -}}
{{- with $secret := include "slotwise.passwordSecret" . -}}
- name: SLOTWISE_PASSWORD
  {{ include "slotwise.passwordSource" $ }}
{{- with $.Values.auth.secondPasswordKey }}
- name: SLOTWISE_SECOND_PASSWORD
  valueFrom: { secretKeyRef: { name: {{ quote $secret }}, key: {{ quote . }} } }
{{- end }}
{{- end -}}
{{- end }}

{{/*
A text that is equal for equal passwords, or nothing if there is no password. The arguments are "environment", which is a container's list
of variables, "variable" and "namespace". If the Secret lacks the password so far, the text names the Secret and the key instead.
*/}}
{{- define "slotwise.passwordIdentity" -}}
{{- range .environment -}}
  {{- $source := dig "valueFrom" "secretKeyRef" dict . -}}
  {{- if and (eq .name $.variable) $source -}}
    {{- $stored := lookup "v1" "Secret" $.namespace $source.name | dig "data" $source.key "" -}}
    {{- if $stored -}}
      {{ sha256sum $stored }}
    {{- else if not $source.optional -}}
      {{ $source.name }}/{{ $source.key }}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Refuses values that name a key which the Secret lacks, because no new pod could start. */}}
{{- define "slotwise.checkPasswordKeys" -}}
{{- $auth := .Values.auth -}}
{{- with $secretName := include "slotwise.passwordSecret" . -}}
  {{- $secret := lookup "v1" "Secret" $.Release.Namespace $secretName -}}
  {{- range $value, $key := dict "auth.passwordKey" $auth.passwordKey "auth.secondPasswordKey" $auth.secondPasswordKey -}}
    {{- if and $secret $key (not (dig "data" $key "" $secret)) -}}
      {{- fail (printf "%s is %q, but the Secret %s has no password under that key. Add the key to the Secret first." $value $key $secretName) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
Refuses an upgrade that would lock out the clients or the other servers, or open the servers, without the user's choice.
The arguments are "root", and "environment", which lists the variables of the running servers.
*/}}
{{- define "slotwise.checkPasswordChange" -}}
{{- $root := .root -}}
{{- $auth := $root.Values.auth -}}
{{- $name := include "slotwise.name" $root -}}
{{- $running := dict "namespace" $root.Release.Namespace "environment" .environment -}}
{{- $wanted := dict "namespace" $root.Release.Namespace "environment" (include "slotwise.passwordVariables" $root | fromYamlArray) -}}
{{- $old := include "slotwise.passwordIdentity" (set $running "variable" "SLOTWISE_PASSWORD") -}}
{{- $oldSecond := include "slotwise.passwordIdentity" (set $running "variable" "SLOTWISE_SECOND_PASSWORD") -}}
{{- $new := include "slotwise.passwordIdentity" (set $wanted "variable" "SLOTWISE_PASSWORD") -}}
{{- $newSecond := include "slotwise.passwordIdentity" (set $wanted "variable" "SLOTWISE_SECOND_PASSWORD") -}}
{{- $advice := "Pass all of the release's values with --values. If you do want that change, add --set allowUnsafeUpgrade=true." -}}

{{- if not $old -}}
  {{- if and $auth.existingSecret (not $new) (include "slotwise.passwordSecret" $root) -}}
    {{- $choice := "Create that Secret, or set auth.enabled=false to go on without a password." -}}
    {{- fail (printf "%s runs without a password, because the optional Secret %s does not exist. %s" $name $auth.existingSecret $choice) -}}
  {{- else if and (include "slotwise.generatesPassword" $root) (not $auth.enabled) -}}
    {{- fail (printf "%s runs without a password, and a new one would lock out its clients. %s" $name (include "slotwise.passwordChoice" .)) -}}
  {{- end -}}
{{- else if not $root.Values.allowUnsafeUpgrade -}}
  {{- /* During a rolling update, old and new servers log in to each other, so each must accept the password of the other. */ -}}
  {{- $oldAcceptsNew := has $new (list $old $oldSecond) -}}
  {{- $newAcceptsOld := has $old (list $new $newSecond) -}}
  {{- $isSafe := eq $root.Values.mode "single" | ternary (or $oldAcceptsNew $newAcceptsOld) (and $oldAcceptsNew $newAcceptsOld) -}}
  {{- if not $new -}}
    {{- fail (printf "These values would remove the password of %s. %s" $name $advice) -}}
  {{- else if not $isSafe -}}
    {{- $procedure := "To change it without an outage, see \"Change the password\" in docs/reference/helm.md." -}}
    {{- fail (printf "These values would replace the password of %s, and lock out those who use it. %s %s" $name $procedure $advice) -}}
  {{- else if and (include "slotwise.generatesPassword" $root) (not (lookup "v1" "Secret" $root.Release.Namespace $name)) -}}
    {{- $repair := "Create it again with the password that the servers use, or add --set allowUnsafeUpgrade=true to generate a new one." -}}
    {{- fail (printf "The Secret %s has been deleted, and a new password would lock out the clients. %s" $name $repair) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* Refuses to generate a password unasked for the volumes of an earlier release, whose clients had another password or none. */}}
{{- define "slotwise.checkPasswordOfKeptVolumes" -}}
{{- $name := include "slotwise.name" . -}}
{{- if and (include "slotwise.generatesPassword" .) (not .Values.auth.enabled) (not (lookup "v1" "Secret" .Release.Namespace $name)) -}}
  {{- if lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name) -}}
    {{- fail (printf "%s has volumes from before, and a new password would lock out their clients. %s" $name (include "slotwise.passwordChoice" .)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- define "slotwise.passwordChoice" -}}
Choose: auth.enabled=false runs without a password, auth.existingSecret names your own, and auth.enabled=true generates one.
{{- print " " }}See "Password" in docs/reference/helm.md.
{{- end }}
