{{- $name := include "slotwise.name" . -}}
# "helm test" runs this pod. It connects as an application would, and writes, reads and deletes one key.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-test
  labels:
    app.kubernetes.io/component: test
    {{- include "slotwise.podLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation # the pod stays, so that "helm test --logs" can read it
spec:
  restartPolicy: Never
  {{- include "slotwise.imagePodFields" . | nindent 2 }}
  containers:
    - name: test
      {{- include "slotwise.containerFields" . | nindent 6 }}
      command:
        - sh
        - -euc
        - |
          {{- include "slotwise.scriptPreamble" . | nindent 10 }}

          # expect LINE ARGUMENT...: runs redis-cli, and fails unless its output has the line.
          expect() {
              line=$1
              shift
              reply=$(cli "$@" 2>&1 | tr -d '\r')
              echo "$reply" | grep -qxF -- "$line" || { echo "FAILED: $*: expected $line, but got: $reply"; exit 1; }
              echo "ok: $*"
          }

          # write_and_read OPTION...: the key expires, in case the test fails before it has deleted the key.
          write_and_read() {
              value=$(date +%s%N)
              expect OK "$@" set "slotwise:helm-test:$value" "$value" ex 60
              expect "$value" "$@" getdel "slotwise:helm-test:$value"
          }

          {{- if eq .Values.mode "single" }}
          write_and_read -h {{ $name }}
          {{- else if eq .Values.mode "group" }}
          for number in $(seq 0 {{ sub (int .Values.group.members) 1 }}); do
              expect group_in_sync:1 -h "{{ $name }}-$number.{{ $name }}" info group
          done
          {{- include "slotwise.findPrimary" . | nindent 10 }}
          write_and_read -h "$primary"
          {{- if .Values.group.proxy.enabled }}
          write_and_read -h {{ $name }}-primary
          {{- end }}
          {{- if (.Values.readOnlyService).enabled }}
          expect role:slave -h {{ $name }}-replicas info replication
          {{- end }}
          {{- else }}
          for number in $(seq 0 {{ sub (int .Values.cluster.nodes) 1 }}); do
              host={{ $name }}-$number.{{ $name }}
              expect cluster_state:ok -h "$host" cluster info
              {{- if .Values.cluster.lossless }}
              expect cluster_lossless_in_sync:1 -h "$host" cluster info
              expect cluster_lossless_single_copy_groups:0 -h "$host" cluster info
              {{- end }}
              # A pod that has lost its volume comes back outside the cluster, and leaves its partner without a replica.
              if [ "$(cli -h "$host" info replication | grep -cE '^(role:master|connected_slaves:0)')" = 2 ]; then
                  echo "FAILED: $host is a primary without a replica. See 'Replace a lost volume' in docs/reference/helm.md."
                  exit 1
              fi
              write_and_read -c -h "$host"
          done
          {{- end }}
      env:
        {{- include "slotwise.clientEnvironment" . | nindent 8 }}
      {{- include "slotwise.scriptResources" . | nindent 6 }}
  {{- if .Values.tls.existingSecret }}
      volumeMounts:
        {{- include "slotwise.tlsMount" . | nindent 8 }}
  volumes:
    {{- include "slotwise.tlsVolume" . | nindent 4 }}
  {{- end }}
