#!/bin/sh
# A cluster of six nodes on one machine, for looking at how one works: three primaries, each with a replica.
#
#   tools/create-cluster.sh start    starts the nodes; further arguments are their options
#   tools/create-cluster.sh create   makes them a cluster (redis-cli --cluster create)
#   tools/create-cluster.sh watch    shows the nodes, once a second
#   tools/create-cluster.sh stop     stops them; their data stays
#   tools/create-cluster.sh clean    stops them and removes their data
#
# PORT (30001), NODES (6), REPLICAS (1), SHARDS (1), TIMEOUT (2000 ms), DIR (target/cluster) and SLOTWISE change what it does.
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
port=${PORT:-30001}
nodes=${NODES:-6}
replicas=${REPLICAS:-1}
shards=${SHARDS:-1}
timeout=${TIMEOUT:-2000}
dir=${DIR:-$root/target/cluster}
# shellcheck source=tools/local-servers.sh
. "$root/tools/local-servers.sh"

case "${1:-}" in
start)
    shift
    for at in $ports; do
        start_server "$at" --shards "$shards" --cluster-enabled yes --cluster-node-timeout "$timeout" "$@"
        echo "node on port $at: $dir/$at"
    done
    ;;
create)
    # shellcheck disable=SC2086 # one word for each address
    redis-cli --cluster create $addresses --cluster-replicas "$replicas" --cluster-yes
    ;;
watch)
    while :; do
        clear
        date
        redis-cli -p "$port" cluster nodes || true
        sleep 1
    done
    ;;
stop) stop_servers ;;
clean) stop_servers && rm -rf "$dir" ;;
*) usage ;;
esac
