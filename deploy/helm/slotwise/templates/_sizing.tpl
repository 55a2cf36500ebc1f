{{/* The number that a Kubernetes quantity stands for, such as 0.5 for "500m". The argument is a string or a number. */}}
{{- define "slotwise.quantity" -}}
{{- $text := toString . -}}
{{- $number := regexFind "^[+]?[0-9.]+([eE][+-]?[0-9]+)?" $text -}}
{{- $decimalFactors := dict "n" 1e-9 "u" 1e-6 "m" 1e-3 "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18 -}}
{{- $binaryFactors := dict "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 -}}
{{- $factor := get (merge $decimalFactors $binaryFactors) (trimPrefix $number $text) -}}
{{ mulf (float64 $number) $factor }}
{{- end }}

{{/* The number of bytes that a size in Redis's notation stands for, such as 1024 for "1kb". */}}
{{- define "slotwise.redisBytes" -}}
{{- $number := regexFind "^[0-9]+" . -}}
{{- $factors := dict "" 1 "b" 1 "k" 1e3 "kb" 0x1p10 "m" 1e6 "mb" 0x1p20 "g" 1e9 "gb" 0x1p30 -}}
{{ mulf (float64 $number) (get $factors (trimPrefix $number . | lower)) }}
{{- end }}

{{/* How much of a resource a server may use: its limit, or else its request, or else 0. The arguments are "resources" and "resource". */}}
{{- define "slotwise.available" -}}
{{- $limit := get (.resources.limits | default dict) .resource -}}
{{- $request := get (.resources.requests | default dict) .resource -}}
{{ include "slotwise.quantity" ($limit | default $request | default 0) }}
{{- end }}

{{/*
The shard count, or nothing if the server is to choose it.

The server applies the same rule to a CPU limit (docs/reference/execution.md), but it cannot see a CPU request. Without a limit, it would start
a shard for every CPU of the Kubernetes node.
*/}}
{{- define "slotwise.shards" -}}
{{- $cpus := include "slotwise.available" (dict "resources" .Values.resources "resource" "cpu") | float64 -}}
{{- $memory := include "slotwise.available" (dict "resources" .Values.resources "resource" "memory") | float64 -}}
{{- if .Values.shards -}}
  {{ int .Values.shards }}
{{- else if $cpus -}}
  {{- $shards := ceil $cpus | int -}}
  {{- if $memory -}}
    {{- $bytesPerShard := mul 64 1024 1024 -}}
    {{- $shards = min $shards (max 4 (div (int64 $memory) $bytesPerShard)) -}}
  {{- end -}}
  {{ $shards }}
{{- end -}}
{{- end }}

{{/* The argument of maxmemory, or nothing to leave it to the server. The rule is that of docs/memory.md. */}}
{{- define "slotwise.maxmemory" -}}
{{- $memory := include "slotwise.available" (dict "resources" .Values.resources "resource" "memory") | float64 -}}
{{- $megabyte := mul 1024 1024 -}}
{{- if kindIs "string" .Values.maxmemory -}}
  {{ ne .Values.maxmemory "auto" | ternary .Values.maxmemory "" }}
{{- else if not (kindIs "invalid" .Values.maxmemory) -}}
  {{ int64 .Values.maxmemory }}
{{- else if $memory -}}
  {{- if lt (int64 $memory) (mul 64 $megabyte) -}}
    {{- fail (printf "resources gives a server %d bytes of memory, which leaves no room for data. Give it at least 64Mi." (int64 $memory)) -}}
  {{- end -}}
  {{- $remainder := sub (int64 $memory) (mul 40 $megabyte) -}}
  {{ div (mul (div $remainder $megabyte) 60) 100 }}mb
{{- end -}}
{{- end }}
