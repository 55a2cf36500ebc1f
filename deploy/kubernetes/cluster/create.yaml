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
              last=5
              # redis-cli makes the first half of its list primaries, and gives each the replica one place further on in the second half.
              # This order therefore pairs pod 0 with pod 1, pod 2 with pod 3, and so on, as scale.sh expects.
              nodes=
              for number in $(seq 0 2 $last) $last $(seq 1 2 $((last - 1))); do
                  host=slotwise-$number.slotwise
                  until cli -h "$host" ping; do sleep 2; done
                  nodes="$nodes $(getent hosts "$host" | cut -d ' ' -f 1):6379"
              done
              info=$(cli -h slotwise-0.slotwise cluster info)
              if echo "$info" | grep -q cluster_slots_assigned:0; then
                  redis-cli $CLI_TLS_OPTIONS --cluster create $nodes --cluster-replicas 1 --cluster-yes
              fi
          env:
            - name: CLI_TLS_OPTIONS
              value: ""
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: "slotwise", key: "password", optional: true } }
          resources:
            requests: { cpu: 5m, memory: 8Mi }
            limits: { memory: 64Mi }
