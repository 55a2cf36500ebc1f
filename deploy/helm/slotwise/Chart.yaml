apiVersion: v2
name: slotwise
description: A Redis-compatible in-memory server that uses all cores, as a single server, a group with lossless failover, or a cluster
type: application
version: 0.7.0
appVersion: "0.7.0"
kubeVersion: ">=1.25.0-0"
keywords: [redis, valkey, cache, database]
annotations:
  licenses: Apache-2.0
