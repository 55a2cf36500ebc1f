#!/bin/sh
# Generates the manifests of deploy/kubernetes from the Helm chart, so that both have one source. Run it after a change of the chart.
#
#   tools/manifests.sh [DIRECTORY]     writes into DIRECTORY, by default deploy/kubernetes
#
# Without DIRECTORY, it also copies the alerting rules from deploy/prometheus into the chart, so run it after a change of those too.
#
# The kustomization.yaml files are written by hand. So are the servers and Sentinels of the example "replicas", which the chart does not offer.
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
output=${1:-$root/deploy/kubernetes}
PATH="$root/target/kubernetes/bin:$PATH" # where tools/install-test-deps.sh puts Helm

[ $# -gt 0 ] || cp "$root/deploy/prometheus/slotwise-rules.yml" "$root/deploy/helm/slotwise/files/"

# generate FILE TEMPLATES [HELM_OPTION...]: TEMPLATES is a list of names, separated by blanks.
generate() {
    file=$output/$1
    templates=$2
    shift 2
    for template in $templates; do
        set -- "$@" --show-only "templates/$template.yaml"
    done
    # What the chart renders for the oldest Kubernetes that it accepts works on every version.
    rendered=$(helm template slotwise "$root/deploy/helm/slotwise" --kube-version 1.25.0 --values "$root/deploy/helm/kustomize-values.yaml" "$@")
    mkdir -p "$(dirname "$file")"
    {
        echo "# Generated from deploy/helm/slotwise by tools/manifests.sh. Edit your own copy freely; in the repository, change the chart."
        # Removes what only concerns Helm: its comments, its labels and annotations, and the hash in the name of the Job.
        printf '%s\n' "$rendered" | sed -E \
            -e '1d' -e '/^# Source: /d' -e '/^ *$/d' \
            -e '/helm\.sh\/|slotwise\/(pod-checksum|states-policy)|app\.kubernetes\.io\/(managed-by|version):/d' \
            -e 's/^(  name: slotwise-create)-[0-9a-f]{8}$/\1/'
    } >"$file"
}

generate single/slotwise.yaml "services servers" --set mode=single
generate group/members.yaml "services disruption-budget servers" --set mode=group
generate group/proxy.yaml proxy --set mode=group
generate cluster/nodes.yaml "services disruption-budget servers" --set mode=cluster
generate cluster/create.yaml create-cluster --set mode=cluster
generate backup/backup.yaml backup --set backup.enabled=true
generate monitoring-password.yaml monitoring --set monitoring.serviceMonitor.enabled=true
for example in single group cluster replicas; do
    generate "$example/monitoring.yaml" monitoring --set monitoring.serviceMonitor.enabled=true --set auth.enabled=false
done
