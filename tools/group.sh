#!/bin/sh
# A standalone group on one machine, for trying lossless failover: three members named "jobs" (docs/failover.md).
#
#   tools/group.sh start   starts the members that are not running, and waits until all are in sync; further arguments are their options
#   tools/group.sh stop    stops them; their data stays
#   tools/group.sh clean   stops them and removes their data
#
# PORT (7001), SENTINEL_PORT (PORT + 20000) and HTTP_PORT (PORT + 1000) are the ports of the first member.
# NODES (3), SHARDS (1), DIR (target/group) and SLOTWISE also change what it does.
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
port=${PORT:-7001}
sentinel_port=${SENTINEL_PORT:-$((port + 20000))}
http_port=${HTTP_PORT:-$((port + 1000))}
nodes=${NODES:-3}
shards=${SHARDS:-1}
dir=${DIR:-$root/target/group}
# shellcheck source=tools/local-servers.sh
. "$root/tools/local-servers.sh"

# field PORT NAME: a field of INFO group. It is empty if the member does not answer.
field() {
    "$dir/slotwise-cli" -p "$1" info group 2>/dev/null | tr -d '\r' | sed -n "s/^group_$2://p"
}

is_in_sync() {
    for at in $ports; do
        is_running "$at" || has_ended "$at"
    done
    for at in $ports; do
        [ "$(field "$at" '\(state\|members_in_sync\)' | tr '\n' ' ')" = "ok $nodes " ] || return 1
        ! "$dir/slotwise-cli" -p "$at" info replication 2>/dev/null | grep -q master_link_status:down || return 1
    done
}

start() {
    unset REDISCLI_AUTH
    previous=""
    for option; do
        [ "$previous" != --requirepass ] || export REDISCLI_AUTH="$option"
        previous=$option
    done
    sentinels=""
    for at in $ports; do
        sentinels="$sentinels 127.0.0.1:$((sentinel_port + at - port))"
        start_server "$at" --bind 127.0.0.1 --shards "$shards" --group-name jobs --group-members "$addresses" \
            --group-sentinel-port $((sentinel_port + at - port)) --http-port $((http_port + at - port)) "$@"
    done
    ln -sf "$(realpath "$(command -v "$slotwise")")" "$dir/slotwise-cli" # the built-in CLI, since redis-cli may be missing
    deadline=$(($(date +%s) + 120))
    until is_in_sync; do
        [ "$(date +%s)" -lt "$deadline" ] || fail "the members are running, but not in sync. See $dir/*/slotwise.log. $(field "$port" reason)"
        sleep 0.2
    done
    primary=$(field "$port" primary)
    cat <<END
The group "$(field "$port" name)" is ready. Its files are in $dir.
Primary:    redis-cli -p ${primary##*:}
Sentinels: $sentinels
Dashboard:  http://127.0.0.1:$http_port/
END
}

case "${1:-}" in
start) shift && start "$@" ;;
stop) stop_servers ;;
clean) stop_servers && rm -rf "$dir" ;;
*) usage ;;
esac
