{{/* The server's command line, as items of a list. It holds the whole configuration, so Kubernetes restarts the pods when that changes. */}}
{{- define "slotwise.arguments" -}}
{{- $name := include "slotwise.name" . -}}
{{- with include "slotwise.shards" . }}
- --shards # raise this together with the CPUs
- {{ quote . }}
{{- end }}
{{- with include "slotwise.maxmemory" . }}
- --maxmemory
- {{ quote . }}
{{- end }}

{{- if eq .Values.mode "cluster" }}
- --cluster-enabled
- "yes"
- --shutdown-on-sigterm # a primary hands over before it stops
- failover
- --cluster-allow-replica-migration # scale.sh adds and removes a primary together with its replica
- "no"
- --cluster-announce-ip
- $(IP)
- --cluster-announce-hostname
- $(POD).{{ $name }}.$(NAMESPACE).svc
{{- end }}

{{- if .Values.storage.enabled }}
- --appendonly
- "yes"
{{- else }}
- --save
- ""
{{- end }}

{{- if eq .Values.mode "group" }}
- --group-name
- {{ quote .Values.group.name }}
- --group-members
{{- range until (int .Values.group.members) }}
- {{ $name }}-{{ . }}.{{ $name }}.$(NAMESPACE).svc
{{- end }}
{{- end }}
- --protected-mode # other pods connect, so keep strangers out with a password or a NetworkPolicy
- "no"
- --http-port
- "9121"
- --http-bind
- "*"

{{- if and (eq .Values.mode "cluster") .Values.cluster.lossless }}
- --cluster-lossless
- "yes"
{{- end }}
{{- if and (eq .Values.mode "cluster") .Values.cluster.rebalance }}
- --cluster-rebalance
- "on"
{{- end }}

{{- if .Values.tls.existingSecret }}
- --port
- "0"
- --tls-port
- "6379"
- --tls-cert-file
- /tls/tls.crt
- --tls-key-file
- /tls/tls.key
- --tls-ca-cert-file
- /tls/ca.crt
- --tls-auth-clients
- {{ ternary "yes" "no" .Values.tls.requireClientCertificate | quote }}
- --tls-replication
- "yes"
- --tls-cluster
- "yes"
{{- if eq .Values.mode "cluster" }}
- --cluster-preferred-endpoint-type # a certificate cannot list the changing addresses of the pods
- hostname
{{- end }}
{{- end }}

{{- if .Values.auth.users }}
- --include /run/slotwise-users/users.conf
{{- end }}

{{- /* The server parses such an argument as a line of its configuration file. Kubernetes would expand $(NAME), and turns $$ into $. */}}
{{- range .Values.directives }}
- {{ printf "--%s" . | replace "$" "$$" | toJson }}
{{- end }}
{{- end }}
