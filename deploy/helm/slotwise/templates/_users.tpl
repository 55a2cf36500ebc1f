{{/*
The init container that turns auth.users into a configuration file, which the server includes.
The passwords reach it as environment variables, and the file holds only their hashes.
*/}}
{{- define "slotwise.usersContainer" -}}
- name: users
  {{- include "slotwise.containerFields" . | nindent 2 }}
  command:
    - sh
    - -euc
    - |
      # write_user NAME RULES PASSWORD... uses the shell's own printf, so that no password is an argument of a process.
      write_user() {
          user=$1
          printf 'user %s on %s' "$user" "$2"
          shift 2
          for password; do
              [ -n "$password" ] || { echo "The password of the user $user is empty. Set it in the Secret." >&2; exit 1; }
              printf ' #%s' "$(printf %s "$password" | sha256sum | cut -d ' ' -f 1)"
          done
          echo
      }
      exec >/run/slotwise-users/users.conf
      {{- range $index, $user := .Values.auth.users }}
      write_user {{ .name }} "$RULES_{{ $index }}" "$PASSWORD_{{ $index }}" {{- if .secondPasswordKey }} "$SECOND_PASSWORD_{{ $index }}"{{ end }}
      {{- end }}
  env:
    {{- range $index, $user := .Values.auth.users }}
    {{- $secret := .existingSecret | default (include "slotwise.passwordSecret" $) }}
    - name: RULES_{{ $index }}
      value: {{ .rules | replace "$" "$$" | toJson }}
    - name: PASSWORD_{{ $index }}
      valueFrom: { secretKeyRef: { name: {{ quote $secret }}, key: {{ .passwordKey | default .name | quote }} } }
    {{- with .secondPasswordKey }}
    - name: SECOND_PASSWORD_{{ $index }}
      valueFrom: { secretKeyRef: { name: {{ quote $secret }}, key: {{ quote . }} } }
    {{- end }}
    {{- end }}
  {{- include "slotwise.scriptResources" . | nindent 2 }}
  volumeMounts:
    - { name: slotwise-users, mountPath: /run/slotwise-users }
{{- end }}

{{/* Refuses users that would reveal a password, or keep the servers from starting. */}}
{{- define "slotwise.checkUsers" -}}
{{- $names := list -}}
{{- range $user := .Values.auth.users -}}
  {{- if eq .name "default" -}}
    {{- fail "auth.users cannot define the user default, which the servers and the chart's Jobs use. Its password is auth.passwordKey." -}}
  {{- else if has .name $names -}}
    {{- fail (printf "auth.users defines the user %s twice." .name) -}}
  {{- else if regexMatch "(?i)(^|\\s)[\"']?([<>#!]|nopass\\b)" .rules -}}
    {{- fail (printf "The rules of the user %s set a password or nopass. Put the password into a Secret, and name its key in passwordKey." .name) -}}
  {{- end -}}
  {{- $names = append $names .name -}}

  {{- $secretName := .existingSecret | default (include "slotwise.passwordSecret" $) -}}
  {{- if not $secretName -}}
    {{- fail (printf "The user %s needs an existingSecret, because auth.enabled is false." .name) -}}
  {{- end -}}
  {{- $secret := lookup "v1" "Secret" $.Release.Namespace $secretName -}}
  {{- range list (.passwordKey | default .name) .secondPasswordKey | compact -}}
    {{- if and $secret (not (dig "data" . "" $secret)) -}}
      {{- fail (printf "The Secret %s has no password for the user %s under the key %q. Add the key to the Secret first." $secretName $user.name .) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- range .Values.directives -}}
  {{- if and $names (regexMatch "(?i)^aclfile[ \t]" .) -}}
    {{- fail "A server cannot take users from both auth.users and an aclfile. Remove one of the two." -}}
  {{- end -}}
{{- end -}}
{{- end }}
