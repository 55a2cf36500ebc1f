{{- define "slotwise.backupVolumePod" -}}
metadata:
  labels:
    app.kubernetes.io/component: backup-volume
    {{- include "slotwise.podLabels" . | nindent 4 }}
spec:
  restartPolicy: Never
  {{- include "slotwise.imagePodFields" . | nindent 2 }}
  containers:
    - name: check
      {{- include "slotwise.containerFields" . | nindent 6 }}
      command: [sh, -c, 'test -w /backups || { echo "The backup volume is not writable."; exit 1; }']
      {{- include "slotwise.scriptResources" . | nindent 6 }}
      volumeMounts:
        - { name: backups, mountPath: /backups }
  volumes:
    - name: backups
      persistentVolumeClaim: { claimName: {{ include "slotwise.backupClaim" . | quote }} }
{{- end }}

{{- /* The name includes a hash of the pod for the same reason as in create-cluster.yaml. */}}
{{- if and .Values.backup.enabled (not .Values.backup.existingClaim) }}
{{- $pod := include "slotwise.backupVolumePod" . -}}
# Most storage classes create a volume only when a pod uses its claim. Without this Job, "helm install --wait" would wait for the first backup.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "slotwise.name" . }}-volume-{{ sha256sum $pod | trunc 8 }}
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  backoffLimit: 3
  template:
    {{- $pod | nindent 4 }}
{{- end }}
