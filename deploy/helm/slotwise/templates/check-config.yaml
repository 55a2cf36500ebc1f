{{- if or .Values.directives .Values.auth.users (include "slotwise.keepsBrokenPod" .) -}}
# Stops an upgrade whose image does not start, or whose directives or users the new server cannot parse.
#
# The pod mounts none of the servers' volumes, because they may be in use or not exist yet. It therefore leaves out the "include" directives,
# and ignores the errors that the server reports after parsing, which include those about missing files.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "slotwise.name" . }}-check-config
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        app.kubernetes.io/component: check-config
        {{- include "slotwise.podLabels" . | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "slotwise.imagePodFields" . | nindent 6 }}
      containers:
        - name: check-config
          {{- include "slotwise.containerFields" . | nindent 10 }}
          command:
            - sh
            - -uc
            - |
              report=$(slotwise --check-config "$@" 2>&1)
              case $report in
              *"FATAL CONFIG FILE ERROR"*) echo "$report"; exit 1 ;;
              esac
            - sh
          args:
            {{- range include "slotwise.arguments" . | fromYamlArray }}
            {{- if not (regexMatch "(?i)^--include[ \t]" .) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            {{- range .Values.auth.users }}
            - {{ printf "--user %s on %s" .name .rules | replace "$" "$$" | toJson }}
            {{- end }}
          env: # the arguments refer to these variables
            {{- include "slotwise.namespaceVariable" . | nindent 12 }}
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
          {{- include "slotwise.scriptResources" . | nindent 10 }}
{{- end }}
