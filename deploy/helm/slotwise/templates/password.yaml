{{- $name := include "slotwise.name" . }}
{{- /* A lookup of a list gives a result even if the list is empty, unless Helm has no connection to Kubernetes. */}}
{{- if not (include "slotwise.generatesPassword" .) }}
{{- else if not (lookup "apps/v1" "StatefulSet" .Release.Namespace "") -}}
# The chart was only rendered, as by Argo CD or "helm template". It cannot tell whether a password exists, and would generate another one each
# time. It therefore generates none, and this Job stops the installation or upgrade until the Secret exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check-password
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/component: check-password
        {{- include "slotwise.podLabels" . | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "slotwise.imagePodFields" . | nindent 6 }}
      containers:
        - name: check-password
          {{- include "slotwise.containerFields" . | nindent 10 }}
          command:
            - sh
            - -euc
            - |
              [ -z "${PASSWORD:-}" ] || exit 0
              echo "The chart cannot generate a password with a tool that only renders it."
              echo "Create the Secret {{ $name }} with the key {{ .Values.auth.passwordKey }}, or name another one in auth.existingSecret."
              echo "To run without a password, as clients of an existing release may expect, set auth.enabled=false."
              exit 1
          env:
            - name: PASSWORD
              valueFrom: { secretKeyRef: { name: {{ quote $name }}, key: {{ quote .Values.auth.passwordKey }}, optional: true } }
          {{- include "slotwise.scriptResources" . | nindent 10 }}
{{- else if not (lookup "v1" "Secret" .Release.Namespace $name) -}}
# A hook is not part of the release, so no upgrade, rollback or uninstallation changes or deletes this Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote $name }}
  labels:
    {{- include "slotwise.stableLabels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
data:
  {{- $keys := list .Values.auth.passwordKey .Values.auth.secondPasswordKey }}
  {{- range .Values.auth.users }}
  {{- if not .existingSecret }}
  {{- $keys = concat $keys (list (.passwordKey | default .name) .secondPasswordKey) }}
  {{- end }}
  {{- end }}
  {{- range compact $keys | uniq }}
  {{ quote . }}: {{ randAlphaNum 40 | b64enc | quote }}
  {{- end }}
{{- end }}
