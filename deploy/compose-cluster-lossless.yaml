# Turns on lossless mode for the cluster of compose-cluster.yaml: a failover then loses no acknowledged write.
#
#   docker compose -f deploy/compose-cluster.yaml -f deploy/compose-cluster-lossless.yaml up -d --wait

x-node: &node
  command: ["--shards", "2", "--cluster-enabled", "yes", "--appendonly", "yes", "--shutdown-on-sigterm", "failover", "--cluster-lossless", "yes"]

services:
  node-1: *node
  node-2: *node
  node-3: *node
  node-4: *node
  node-5: *node
  node-6: *node
