# Forms the cluster once all six nodes are there, and does nothing when there is one.
apiVersion: batch/v1
kind: Job
metadata:
  name: slotwise-create
spec:
  backoffLimit: 20
  ttlSecondsAfterFinished: 60 # a Job is immutable, so it must be gone before another image tag is applied
  template:
    spec:
      restartPolicy: OnFailure
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: create
          image: slotwise
          command:
            - sh
            - -euc
            - |
              [ -n "${REDISCLI_AUTH:-}" ] || unset REDISCLI_AUTH # redis-cli would log in with the empty password
              nodes=
              for n in 0 1 2 3 4 5; do
                  name=slotwise-$n.slotwise
                  until redis-cli -h "$name" ping; do sleep 2; done
                  nodes="$nodes $(getent hosts "$name" | cut -d ' ' -f 1):6379"
              done
              if redis-cli -h slotwise-0.slotwise cluster info | grep -q cluster_slots_assigned:0; then
                  redis-cli --cluster create $nodes --cluster-replicas 1 --cluster-yes
              fi
          env:
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
