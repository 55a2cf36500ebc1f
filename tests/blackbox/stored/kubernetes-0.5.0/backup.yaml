# The output of "kubectl kustomize deploy/kubernetes/backup" in version 0.5.0.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: slotwise-backups
spec:
  accessModes:
  - ReadWriteOnce
  resources:
    requests:
      storage: 50Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: slotwise-backup
spec:
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        spec:
          containers:
          - args:
            - scheduled-backup.sh
            - /backups
            - "48"
            - -u
            - redis://slotwise:6379
            env:
            - name: REDISCLI_AUTH
              valueFrom:
                secretKeyRef:
                  key: password
                  name: slotwise
                  optional: true
            image: slotwise:latest
            name: backup
            resources:
              limits:
                memory: 256Mi
              requests:
                cpu: 500m
                memory: 64Mi
            securityContext:
              allowPrivilegeEscalation: false
              capabilities:
                drop:
                - ALL
              readOnlyRootFilesystem: true
            volumeMounts:
            - mountPath: /backups
              name: backups
          restartPolicy: Never
          securityContext:
            fsGroup: 0
            runAsGroup: 0
            runAsNonRoot: true
            runAsUser: 999
            seccompProfile:
              type: RuntimeDefault
          volumes:
          - name: backups
            persistentVolumeClaim:
              claimName: slotwise-backups
  schedule: 0 * * * *
