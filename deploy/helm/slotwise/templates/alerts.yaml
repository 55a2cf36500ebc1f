{{- /* tools/manifests.sh copies the file from deploy/prometheus, because a chart can read only its own files. */}}
{{- if (.Values.monitoring.prometheusRule).enabled }}
{{- $name := include "slotwise.name" . }}
{{- $ownSeries := printf "job=%q,namespace=%q" $name .Release.Namespace }}
{{- $rules := .Files.Get "files/slotwise-rules.yml" | replace `job=~".*slotwise.*"` $ownSeries }}
{{- /* Releases in different namespaces can have the same name, and Alertmanager must be able to tell their alerts apart. */}}
{{- $rules = $rules | replace "by (job)" "by (job, namespace)" | fromYaml -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ quote $name }}
  labels:
    {{- $labels := include "slotwise.labels" . | fromYaml }}
    {{- mergeOverwrite $labels (.Values.monitoring.prometheusRule.labels | default dict) | toYaml | nindent 4 }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
