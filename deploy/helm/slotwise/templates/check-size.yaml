{{- if ne .Values.mode "single" }}
{{- $name := include "slotwise.name" . }}
{{- $replicas := include "slotwise.replicas" . -}}
# Stops an upgrade or a rollback that would remove servers, together with the data or the votes that they hold.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check-size
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3 # the retries outlast the DNS records of pods that scale.sh has just removed
  template:
    metadata:
      labels:
        app.kubernetes.io/component: check-size
        {{- include "slotwise.podLabels" . | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "slotwise.imagePodFields" . | nindent 6 }}
      containers:
        - name: check-size
          {{- include "slotwise.containerFields" . | nindent 10 }}
          command:
            - sh
            - -euc
            - |
              if getent hosts {{ $name }}-{{ $replicas }}.{{ $name }}.{{ .Release.Namespace }}.svc; then
                  echo "This revision has only {{ $replicas }} servers, so it would stop the pod {{ $name }}-{{ $replicas }}."
                  {{- if eq .Values.mode "cluster" }}
                  echo "Move the slots first: deploy/kubernetes/cluster/scale.sh {{ $replicas }} --name {{ $name }} -n {{ .Release.Namespace }}"
                  {{- end }}
                  exit 1
              fi
          {{- include "slotwise.scriptResources" . | nindent 10 }}
{{- end }}
