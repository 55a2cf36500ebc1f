{{- define "slotwise.createClusterPod" -}}
{{- $name := include "slotwise.name" . -}}
metadata:
  labels:
    app.kubernetes.io/component: create
    {{- include "slotwise.podLabels" . | nindent 4 }}
spec:
  restartPolicy: OnFailure
  {{- include "slotwise.imagePodFields" . | nindent 2 }}
  containers:
    - name: create
      {{- include "slotwise.containerFields" . | nindent 6 }}
      command:
        - sh
        - -euc
        - |
          {{- include "slotwise.scriptPreamble" . | nindent 10 }}
          {{- include "slotwise.defineAddressOf" . | nindent 10 }}
          last={{ sub (int .Values.cluster.nodes) 1 }}
          # redis-cli makes the first half of its list primaries, and gives each the replica one place further on in the second half.
          # This order therefore pairs pod 0 with pod 1, pod 2 with pod 3, and so on, as scale.sh expects.
          nodes=
          for number in $(seq 0 2 $last) $last $(seq 1 2 $((last - 1))); do
              until address=$(address_of "$number"); do
                  echo "Waiting for pod $number"
                  sleep 2
              done
              nodes="$nodes $address:6379"
          done
          first=$(address_of 0)
          info=$(cli -h "$first" cluster info)
          if echo "$info" | grep -q cluster_slots_assigned:0; then
              redis-cli $CLI_TLS_OPTIONS --cluster create $nodes --cluster-replicas 1 --cluster-yes
          fi
      env:
        {{- include "slotwise.namespaceVariable" . | nindent 8 }}
        {{- include "slotwise.clientEnvironment" . | nindent 8 }}
      {{- include "slotwise.scriptResources" . | nindent 6 }}
  {{- if .Values.tls.existingSecret }}
      volumeMounts:
        {{- include "slotwise.tlsMount" . | nindent 8 }}
  volumes:
    {{- include "slotwise.tlsVolume" . | nindent 4 }}
  {{- end }}
{{- end }}

{{- /*
This Job is not a post-install hook. "helm install --wait" runs such a hook once the pods are ready, and they are ready only after this Job.
The pod of a Job is immutable, so the name includes a hash of the pod: an upgrade then replaces the Job instead of changing it.
*/}}
{{- if eq .Values.mode "cluster" }}
{{- $pod := include "slotwise.createClusterPod" . -}}
# Forms the cluster once all nodes are there, and does nothing if the cluster exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "slotwise.name" . }}-create-{{ sha256sum $pod | trunc 8 }}
  labels:
    {{- include "slotwise.labels" . | nindent 4 }}
spec:
  backoffLimit: 20
  {{- with .Values.cluster.createJobTtlSeconds }}
  ttlSecondsAfterFinished: {{ int . }} # a Job is immutable, so it must be gone before another image tag is applied
  {{- end }}
  template:
    {{- $pod | nindent 4 }}
{{- end }}
