apiVersion: v1
kind: Service
metadata:
  name: slotwise
  labels: { app: slotwise }
spec:
  selector: { app: slotwise }
  ports:
    - { name: redis, port: 6379 }
    - { name: metrics, port: 9121 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: slotwise
  labels: { app: slotwise }
spec:
  serviceName: slotwise
  replicas: 1
  selector:
    matchLabels: { app: slotwise }
  template:
    metadata:
      labels: { app: slotwise }
    spec:
      terminationGracePeriodSeconds: 120 # long enough for a last save
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 0
        fsGroup: 0
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: slotwise
          image: slotwise
          # Other pods connect, so protected mode is off: let a NetworkPolicy or the password of the Secret "slotwise" keep strangers out.
          args: ["--shards", "2", "--appendonly", "yes", "--protected-mode", "no", "--http-port", "9121", "--http-bind", "*"]
          env:
            - name: SLOTWISE_PASSWORD
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: slotwise, key: password, optional: true } }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: metrics, containerPort: 9121 }
          startupProbe: # a large data set takes its time: up to an hour
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 10
            failureThreshold: 360
          readinessProbe:
            httpGet: { path: /ready, port: metrics }
            periodSeconds: 5
          livenessProbe:
            httpGet: { path: /health, port: metrics }
            periodSeconds: 10
            failureThreshold: 6
          resources:
            requests: { cpu: "1", memory: 1Gi } # raise --shards together with the CPUs
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
