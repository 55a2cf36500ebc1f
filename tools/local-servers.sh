# What tools/create-cluster.sh and tools/group.sh share: servers on consecutive ports of this machine, each with its files in $dir/PORT.
# The script that sources this file sets root, port, nodes and dir.
# shellcheck shell=sh disable=SC2034,SC2154

slotwise=${SLOTWISE:-}
for built in quick release; do
    [ -n "$slotwise" ] || [ ! -x "$root/target/$built/slotwise" ] || slotwise="$root/target/$built/slotwise"
done
slotwise=${slotwise:-slotwise}
ports=$(seq "$port" $((port + nodes - 1)))
addresses=$(for at in $ports; do printf '127.0.0.1:%s ' "$at"; done)
case $dir in /*) ;; *) dir=$PWD/$dir ;; esac # a server changes its directory

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

# pid_of PORT: the process ID of a running server. A killed server leaves its file, and the ID may then belong to another process.
pid_of() {
    pid=$(cat "$dir/$1/slotwise.pid" 2>/dev/null) || return 1
    [ "$(readlink "/proc/$pid/cwd")" = "$(cd "$dir/$1" && pwd -P)" ] && echo "$pid"
}

is_running() {
    pid_of "$1" >/dev/null
}

# start_server PORT OPTION...: starts a server in the background, unless it is running.
start_server() {
    at=$1
    shift
    ! is_running "$at" || return 0
    mkdir -p "$dir/$at"
    log=$dir/$at/slotwise.log
    # Not --daemonize, which hides a failure to start.
    # shellcheck disable=SC2094 # both append
    setsid "$slotwise" --port "$at" --dir "$dir/$at" --appendonly yes --pidfile "$dir/$at/slotwise.pid" --logfile "$log" "$@" \
        </dev/null >>"$log" 2>&1 &
    until is_running "$at"; do
        kill -0 $! 2>/dev/null || has_ended "$at"
        sleep 0.05
    done
}

has_ended() {
    tail -n 5 "$dir/$1/slotwise.log" >&2
    fail "the server on port $1 has ended. Its log is $dir/$1/slotwise.log."
}

# Signals need no password. Returns when all servers have exited.
stop_servers() {
    for at in $ports; do
        if pid=$(pid_of "$at"); then kill "$pid"; fi
    done
    for at in $ports; do
        for _ in $(seq 1200); do
            is_running "$at" || continue 2
            sleep 0.1
        done
        fail "the server on port $at has not stopped. See $dir/$at/slotwise.log."
    done
}

# Prints the comment at the top of the script.
usage() {
    sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0"
    exit 2
}
