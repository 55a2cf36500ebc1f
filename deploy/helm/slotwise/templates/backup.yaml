{{- if .Values.backup.enabled }}
{{- $name := include "slotwise.name" . }}
{{- $backup := .Values.backup }}
{{- $tlsOptions := include "slotwise.tlsOptions" . | splitList " " | compact }}
{{- if not $backup.existingClaim -}}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "slotwise.backupClaim" . }}
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
  annotations: { helm.sh/resource-policy: keep } # the backups outlive the release
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: { storage: {{ quote $backup.size }} }
---
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      {{- if $backup.deadlineSeconds }}
      activeDeadlineSeconds: {{ int $backup.deadlineSeconds }} # otherwise a pod that cannot start would block all later backups
      {{- end }}
      template:
        metadata:
          labels:
            app.kubernetes.io/component: backup
            {{- include "slotwise.podLabels" . | nindent 12 }}
        spec:
          restartPolicy: Never
          {{- include "slotwise.imagePodFields" . | nindent 10 }}
          containers:
            - name: backup
              {{- include "slotwise.containerFields" . | nindent 14 }}
              args:
                {{- if eq .Values.mode "group" }}
                # The primary is backed up, because a replica may be out of date.
                - sh
                - -euc
                - |
                  {{- include "slotwise.scriptPreamble" . | nindent 18 }}
                  {{- include "slotwise.findPrimary" . | nindent 18 }}
                  # DNS can still give the primary's old address after an unrelated server has received it.
                  address=$(getent ahosts "$primary" | head -n 1 | cut -d ' ' -f 1)
                  if ! cli -h "$address" config get group-members | grep -q "^{{ $name }}-0[.]{{ $name }}[.]$NAMESPACE[.]svc"; then
                      echo "No member of this group answers at the address of its primary, $primary."
                      exit 1
                  fi
                  exec scheduled-backup.sh /backups {{ int $backup.keep }} -h "$address" $CLI_TLS_OPTIONS
                {{- else if eq .Values.mode "cluster" }}
                # The first node that answers names the primaries, and all of them are backed up.
                - sh
                - -euc
                - |
                  {{- include "slotwise.scriptPreamble" . | nindent 18 }}
                  {{- include "slotwise.defineAddressOf" . | nindent 18 }}
                  for number in $(seq 0 {{ sub (int .Values.cluster.nodes) 1 }}); do
                      if address=$(address_of "$number"); then
                          exec scheduled-backup.sh /backups {{ int $backup.keep }} --cluster -h "$address" $CLI_TLS_OPTIONS
                      fi
                  done
                  echo "No node of the cluster answers."
                  exit 1
                {{- else }}
                - scheduled-backup.sh
                - /backups
                - {{ int $backup.keep | quote }} # how many of the newest backups to keep
                - -u
                - {{ empty $tlsOptions | ternary "redis" "rediss" }}://{{ $name }}:6379 # if this is a cluster, all of it is backed up
                {{- range $tlsOptions }}
                - {{ . }}
                {{- end }}
                {{- end }}
              env:
                {{- if ne .Values.mode "single" }}
                {{- include "slotwise.namespaceVariable" . | nindent 16 }}
                {{- end }}
                {{- include "slotwise.clientEnvironment" . | nindent 16 }}
              resources:
                {{- toYaml $backup.resources | nindent 16 }}
              volumeMounts:
                - { name: backups, mountPath: /backups }
                {{- if .Values.tls.existingSecret }}
                {{- include "slotwise.tlsMount" . | nindent 16 }}
                {{- end }}
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: {{ include "slotwise.backupClaim" . | quote }} }
            {{- if .Values.tls.existingSecret }}
            {{- include "slotwise.tlsVolume" . | nindent 12 }}
            {{- end }}
{{- end }}
