{{/* An affinity that spreads pods over the Kubernetes nodes and zones. The argument is the value of their label "app". */}}
{{- define "slotwise.spread" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    {{- range $topology := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
    - weight: 100
      podAffinityTerm:
        topologyKey: {{ $topology }}
        labelSelector:
          matchLabels: { app: {{ quote $ }} }
    {{- end }}
{{- end }}

{{/*
The same for the servers of a cluster, where pods 0 and 1 hold the same data, as do pods 2 and 3, and so on.

All pods share one template, so no term can name a pod's partner. An even spread is not enough either: with three zones, pod 3 would find
one pod in each, and could join pod 2. The further terms break that tie. They make pod 0 the best neighbor and pod 1 the second best, so pods
that are scheduled in the order of their numbers go round the nodes and zones in turn, and two consecutive pods are apart.
*/}}
{{- define "slotwise.spreadPairs" -}}
{{ include "slotwise.spread" . }}
    # These terms make the pods go round the nodes and zones in turn, which separates each primary from its replica.
    {{- range $topology := list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
    {{- range $pods := list (list (print $ "-0")) (list (print $ "-0") (print $ "-1")) }}
    - weight: 30
      podAffinityTerm:
        topologyKey: {{ $topology }}
        labelSelector:
          matchLabels: { app: {{ quote $ }} }
          matchExpressions:
            - { key: statefulset.kubernetes.io/pod-name, operator: NotIn, values: {{ toJson $pods }} }
    {{- end }}
    {{- end }}
{{- end }}
