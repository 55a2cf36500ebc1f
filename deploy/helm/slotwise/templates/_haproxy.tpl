{{- define "slotwise.haproxyConfiguration" -}}
global
    maxconn 4000 # the default follows the limit of open files, which can be huge in a container
    nbthread 2

resolvers cluster
    parse-resolv-conf
    accepted_payload_size 8192
    hold valid 1s

defaults
    mode tcp # TLS passes through to the server
    option tcpka
    retries 0 # a retry would wait for the old primary
    timeout connect 1s
    timeout check 1s
    # Subscribers and blocked clients are idle for long.
    timeout client 24d
    timeout server 24d
    default-server check port 9121 inter 100ms fall 1 rise 1 on-marked-down shutdown-sessions resolvers cluster init-addr none
    .if version_atleast(3.1)
    default-server init-state fully-down # otherwise a server with a new address gets clients before its first check
    .endif

listen primary
    {{- include "slotwise.haproxyListener" (dict "root" . "port" 6379 "path" "/primary") | nindent 4 }}
{{- if (.Values.readOnlyService).enabled }}

listen replicas
    balance leastconn
    {{- include "slotwise.haproxyListener" (dict "root" . "port" 6380 "path" "/replica") | nindent 4 }}
{{- end }}
{{- end }}

{{/* The lines that forward a port to the members whose HTTP path answers 200. The arguments are "root", "port" and "path". */}}
{{- define "slotwise.haproxyListener" -}}
{{- $name := include "slotwise.name" .root -}}
{{- $group := .root.Values.group -}}
bind "${IP}:{{ .port }}" # the pod's own address, which may be IPv4 or IPv6
bind 127.0.0.1:{{ .port }} # for kubectl port-forward
# The check names the group, because DNS can still give a member's old address after an unrelated server has received it.
option httpchk GET "{{ .path }}?group={{ urlquery $group.name }}&member={{ $name }}-0.{{ $name }}.${NAMESPACE}.svc"
{{- range until (int $group.members) }}
server {{ $name }}-{{ . }} "{{ $name }}-{{ . }}.{{ $name }}.${NAMESPACE}.svc.${CLUSTER_DOMAIN}:6379"
{{- end }}
{{- end }}
