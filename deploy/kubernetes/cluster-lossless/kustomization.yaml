# The cluster of ../cluster in lossless mode, with the rebalancer:  kubectl apply -k deploy/kubernetes/cluster-lossless
# On a running cluster this is a rolling update, and the mode turns on when the last pod has restarted.
# The image is named in ../cluster/kustomization.yaml.
resources:
  - ../cluster
patches:
  - target: { kind: StatefulSet, name: slotwise }
    patch: |-
      - { op: add, path: /spec/template/spec/containers/0/args/-, value: --cluster-lossless }
      - { op: add, path: /spec/template/spec/containers/0/args/-, value: "yes" }
      - { op: add, path: /spec/template/spec/containers/0/args/-, value: --cluster-rebalance }
      - { op: add, path: /spec/template/spec/containers/0/args/-, value: "on" }
