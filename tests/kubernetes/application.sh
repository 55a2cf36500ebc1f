#!/bin/sh
# The application of the operator's scenario. It runs in a pod, and reads its password from /state/password at every request.
#
#   application.sh write ROUTE    writes numbered keys until /state/stop exists, and records the time and key of each acknowledged write
#   application.sh read           prints the value of each recorded key
#
# A ROUTE is the name of a Service, "sentinel" for the primary that the group's Sentinel port names, or "nodes" for any node of a cluster.
# NAME is that of the release.
set -u

cli() { REDISCLI_AUTH=$(cat /state/password) timeout "$limit" redis-cli -c "$@" 2>/dev/null; }

host_of() {
    case $1 in
    sentinel) cli -h "$NAME-sentinel" -p 26379 sentinel get-master-addr-by-name mymaster | head -n 1 ;;
    nodes) getent hosts "$NAME" | shuf -n 1 | cut -d ' ' -f 1 ;; # redis-cli would try only the first address, which may be that of a deleted pod
    *) echo "$1" ;;
    esac
}

case $1 in
write)
    limit=1
    while [ ! -e /state/stop ]; do
        key=$2:$(date +%s%N)
        [ "$(cli -h "$(host_of "$2")" set "$key" "$key")" != OK ] || echo "$(date +%s.%N) $key" >>/state/acknowledged
        sleep 0.1
    done
    ;;
read)
    limit=120
    sed 's/^[^ ]* /get /' /state/snapshot | cli -h "$(host_of "$2")" | grep -v '^-> Redirected'
    ;;
esac
