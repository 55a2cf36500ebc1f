# The output of "kubectl kustomize deploy/kubernetes/single" in version 0.5.0.
apiVersion: v1
kind: Service
metadata:
  labels:
    app: slotwise
  name: slotwise
spec:
  ports:
  - name: redis
    port: 6379
  - name: metrics
    port: 9121
  selector:
    app: slotwise
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app: slotwise
  name: slotwise
spec:
  replicas: 1
  selector:
    matchLabels:
      app: slotwise
  serviceName: slotwise
  template:
    metadata:
      labels:
        app: slotwise
    spec:
      containers:
      - args:
        - --shards
        - "2"
        - --appendonly
        - "yes"
        - --protected-mode
        - "no"
        - --http-port
        - "9121"
        - --http-bind
        - '*'
        env:
        - name: SLOTWISE_PASSWORD
          valueFrom:
            secretKeyRef:
              key: password
              name: slotwise
              optional: true
        - name: REDISCLI_AUTH
          valueFrom:
            secretKeyRef:
              key: password
              name: slotwise
              optional: true
        image: slotwise:latest
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /health
            port: metrics
          periodSeconds: 10
        name: slotwise
        ports:
        - containerPort: 6379
          name: redis
        - containerPort: 9121
          name: metrics
        readinessProbe:
          httpGet:
            path: /ready
            port: metrics
          periodSeconds: 5
        resources:
          limits:
            memory: 2Gi
          requests:
            cpu: "1"
            memory: 1Gi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        startupProbe:
          failureThreshold: 360
          httpGet:
            path: /ready
            port: metrics
          periodSeconds: 10
        volumeMounts:
        - mountPath: /data
          name: data
      securityContext:
        fsGroup: 0
        runAsGroup: 0
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 120
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
