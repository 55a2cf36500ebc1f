# Generated from deploy/helm/slotwise by tools/manifests.sh. Edit your own copy freely; in the repository, change the chart.
# Forms the cluster once all nodes are there, and does nothing if the cluster exists.
apiVersion: batch/v1
kind: Job
metadata:
  name: slotwise-create
  labels:
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
spec:
  backoffLimit: 20
  ttlSecondsAfterFinished: 60 # a Job is immutable, so it must be gone before another image tag is applied
  template:
    metadata:
      labels:
        app.kubernetes.io/component: create
        app.kubernetes.io/name: slotwise
        app.kubernetes.io/instance: "slotwise"
    spec:
      restartPolicy: OnFailure
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 0
        runAsGroup: 0
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: create
          image: "slotwise:latest"
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          command:
            - sh
            - -euc
            - |
              [ -n "${REDISCLI_AUTH:-}" ] || unset REDISCLI_AUTH # redis-cli would log in with the empty password
              cli() { timeout 10 redis-cli -e ${CLI_TLS_OPTIONS:-} "$@"; }
              # address_of NUMBER prints the IP address of that pod, and fails unless the pod itself answers there.
              # DNS caches keep the address of a deleted pod, and Kubernetes can give that address to an unrelated server.
              address_of() {
                  host=slotwise-$1.slotwise.$NAMESPACE.svc
                  ip=$(getent ahosts "$host" | head -n 1 | cut -d ' ' -f 1)
                  [ -n "$ip" ] && cli -h "$ip" cluster nodes | grep myself | grep -qF ",$host" && echo "$ip"
              }
              last=5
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
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: CLI_TLS_OPTIONS
              value: ""
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: "slotwise", key: "password", optional: true } }
          resources:
            requests: { cpu: 5m, memory: 8Mi }
            limits: { memory: 64Mi }
