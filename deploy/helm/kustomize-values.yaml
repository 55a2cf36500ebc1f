# The values from which tools/manifests.sh generates the manifests of deploy/kubernetes.
# They keep the settings of existing installations, which those manifests must be able to update.
image:
  tag: latest # each kustomization.yaml can replace the image
auth:
  existingSecret: slotwise
  optional: true
resources:
  requests: { cpu: "1", memory: 1Gi }
  limits: { memory: 2Gi }
shards: 2
maxmemory: auto
backup:
  deadlineSeconds: 0
group:
  name: jobs
cluster:
  # The example "cluster-lossless" turns these two on.
  lossless: false
  rebalance: false
  createJobTtlSeconds: 60
