#!/bin/sh
# Scales a cluster of the Helm chart, or the example ../cluster-lossless, to a number of pods. The rebalancer moves the slots.
# Pods 6 and 7 form one group, 8 and 9 the next, and so on. After an interruption, run the script again.
set -eu

INITIAL_PODS=6

usage() {
    echo "usage: $0 PODS [--name STATEFULSET] [KUBECTL_OPTION...]" >&2
    echo "PODS is an even number, at least $INITIAL_PODS. The default name is slotwise." >&2
    exit 2
}

case ${1:-} in '' | 0* | *[!0-9]* | *[13579]) usage ;; esac
[ "$1" -ge $INITIAL_PODS ] || usage
wanted=$1
shift
statefulset=slotwise
case ${1:-} in
--name=*) statefulset=${1#*=} && shift ;;
--name)
    [ $# -ge 2 ] || usage
    statefulset=$2
    shift 2
    ;;
esac
options=$*

kube() {
    # shellcheck disable=SC2086 # one word per option
    kubectl $options "$@"
}

# cli POD ARGUMENT...: runs redis-cli in a pod. An error reply is a failure.
cli() (
    name=$statefulset-$1
    shift
    # shellcheck disable=SC2016 # the variable belongs to the pod, where the chart sets it
    kube exec "$name" -c slotwise -- sh -c 'exec redis-cli -e ${CLI_TLS_OPTIONS:-} "$@"' sh "$@"
)

# own POD EXPRESSION: an awk expression on the pod's own line of CLUSTER NODES.
own() { cli "$1" cluster nodes | awk "\$3 ~ /myself/ { print ($2) }"; }
address() { own "$1" "\$2" | cut -d @ -f 1; }
# Prints replica, owner (a primary with slots) or empty, and nothing if the pod does not answer.
role() { own "$1" "\$3 ~ /slave/ ? \"replica\" : NF > 8 ? \"owner\" : \"empty\""; }
has_info() { cli "$1" cluster info | grep -qw "$2"; }
is_alone() { has_info "$1" cluster_known_nodes:1; }
status() { cli 0 cluster rebalance status | sed -n "/^$1\$/{n;p;}"; }

# Repeats a command until it succeeds, and shows what the rebalancer is doing.
retry() {
    until "$@" >/dev/null; do
        reason=$(status reason)
        [ "$reason" = "${shown:-}" ] || echo "  Rebalancer: $reason"
        shown=$reason
        sleep 1
    done
}

# A pod joins with weight 0, so that a future replica gets no slots.
join() {
    retry cli "$1" ping
    if is_alone "$1"; then
        echo "Adding $statefulset-$1"
        seed=$(address 0)
        cli "$1" cluster reset hard >/dev/null # a reused volume has an ID that the others were told to forget
        cli "$1" cluster rebalance weight 0 >/dev/null
        cli "$1" cluster meet "${seed%:*}" "${seed##*:}" >/dev/null
    fi
}

add_group() {
    join "$1"
    join "$2"
    case "$(role "$1") $(role "$2")" in
    "empty empty" | "owner empty") retry cli "$2" cluster replicate "$(cli "$1" cluster myid)" ;;
    "empty owner") retry cli "$1" cluster replicate "$(cli "$2" cluster myid)" ;;
    "replica replica") # an interrupted scale-in has drained this group
        retry remove "$1"
        retry remove "$2"
        add_group "$1" "$2"
        ;;
    esac
    for member in "$1" "$2"; do
        if [ "$(role "$member")" != replica ] && [ "$(cli "$member" cluster rebalance weight)" = 0 ]; then
            cli "$member" cluster rebalance weight 1 >/dev/null
        fi
    done
}

# Succeeds once no surplus pod has slots. Roles are read each time, since a failover can swap them.
drain() {
    result=0
    for pod in $surplus; do
        found=$(role "$pod")
        [ "$found" = replica ] || { cli "$pod" cluster rebalance weight 0 && [ "$found" = empty ]; } || result=1
    done
    return $result
}

# del-node refuses a node with slots, and cannot reset a primary that is still deleting its keys.
remove() {
    is_alone "$1" && return
    [ "$(role "$1")" = replica ] || [ "$(cli "$1" dbsize)" = 0 ] || return
    cli 0 --cluster del-node "$(address 0)" "$(cli "$1" cluster myid)" >&2
}

is_balanced() { has_info 0 "cluster_size:$((wanted / 2))" && [ "$(status state)" = idle ]; }

current=$(kube get statefulset "$statefulset" -o 'jsonpath={.spec.replicas}')
if ! has_info 0 cluster_state:ok; then
    echo "The cluster must be up. Check $statefulset-0." >&2
    exit 1
elif ! cli 0 config get cluster-rebalance | grep -qx on; then
    echo "The rebalancer is off. With Helm, set cluster.rebalance=true." >&2
    echo "Without Helm, turn it on together with lossless mode: kubectl apply -k deploy/kubernetes/cluster-lossless" >&2
    exit 1
fi

[ "$wanted" -le "$current" ] || kube scale statefulset "$statefulset" --replicas "$wanted"
for first in $(seq $INITIAL_PODS 2 $((wanted - 1))); do
    add_group "$first" $((first + 1))
done

surplus=$(seq "$wanted" $((current - 1)))
if [ -n "$surplus" ]; then
    echo "Draining $statefulset-$wanted to $statefulset-$((current - 1))"
    retry drain
    for pod in $surplus; do
        [ "$(role "$pod")" != replica ] || retry remove "$pod"
    done
    for pod in $surplus; do
        retry remove "$pod"
    done
    kube scale statefulset "$statefulset" --replicas "$wanted"
fi

retry is_balanced
echo "The cluster has $wanted pods. With Helm, now upgrade the release with cluster.nodes=$wanted."
echo "Without Helm, set 'replicas: $wanted' in nodes.yaml before you apply it again."
