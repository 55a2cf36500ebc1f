# Generated from deploy/helm/slotwise by tools/manifests.sh. Edit your own copy freely; in the repository, change the chart.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: slotwise-backups
  labels:
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: "50Gi" }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: slotwise-backup
  labels:
    app.kubernetes.io/name: slotwise
    app.kubernetes.io/instance: "slotwise"
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        metadata:
          labels:
            app.kubernetes.io/component: backup
            app.kubernetes.io/name: slotwise
            app.kubernetes.io/instance: "slotwise"
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            fsGroup: 0
            runAsGroup: 0
            runAsNonRoot: true
            runAsUser: 999
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: "slotwise:latest"
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              args:
                - scheduled-backup.sh
                - /backups
                - "48" # how many of the newest backups to keep
                - -u
                - redis://slotwise:6379 # if this is a cluster, all of it is backed up
              env:
                - name: CLI_TLS_OPTIONS
                  value: ""
                - name: REDISCLI_AUTH
                  valueFrom: { secretKeyRef: { name: "slotwise", key: "password", optional: true } }
              resources:
                limits:
                  memory: 256Mi
                requests:
                  cpu: 500m
                  memory: 64Mi
              volumeMounts:
                - { name: backups, mountPath: /backups }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: "slotwise-backups" }
