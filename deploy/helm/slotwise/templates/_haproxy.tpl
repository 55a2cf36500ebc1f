{{- define "slotwise.haproxyConfiguration" -}}
{{- $name := include "slotwise.name" . -}}
global
    maxconn 4000 # the default follows the limit of open files, which can be huge in a container
    nbthread 2

resolvers cluster
    parse-resolv-conf
    accepted_payload_size 8192
    hold valid 1s

listen primary
    bind :::6379 v4v6
    mode tcp # TLS passes through to the server
    option tcpka
    retries 0 # a retry would wait for the old primary
    timeout connect 1s
    timeout check 1s
    # Subscribers and blocked clients are idle for long.
    timeout client 24d
    timeout server 24d
    option httpchk GET /primary
    default-server check port 9121 inter 100ms fall 1 rise 1 on-marked-down shutdown-sessions resolvers cluster init-addr none
    {{- range until (int .Values.group.members) }}
    server {{ $name }}-{{ . }} "{{ $name }}-{{ . }}.{{ $name }}.${NAMESPACE}.svc.${CLUSTER_DOMAIN}:6379"
    {{- end }}
{{- end }}
