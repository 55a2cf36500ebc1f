#!/bin/sh
# The image's entry point; see docs/install.md. Started as root, it gives the data directory to the user slotwise and runs the server as
# that user. A shell command is supervised, so that a server below it shuts down cleanly. Any other command runs unchanged.
#
#   SKIP_FIX_PERMS=1     changes no file's owner
#   SKIP_DROP_PRIVS=1    also keeps the server running as root
#   REDIS_ARGS=...       appends options to the server's command line, as in the Redis Stack images
#   --health-check       runs the image's health check instead
#
# The server reads SLOTWISE_PASSWORD itself, and also the options of REDIS_ARGS that its command line lacks.
set -eu

as_slotwise="setpriv --reuid slotwise --regid slotwise --clear-groups --"
warn() { echo "${0##*/}: $*" >&2; }

# server_pids [PROCESS_GROUP]: the running servers and Sentinels. The kernel truncates their names to 15 characters.
server_pids() {
    names='slotwise|slotwise-sentin|(redis|valkey)-(server|sentinel)'
    grep -hsE "^[0-9]+ \(($names)\) [^Z] [0-9]+ ${1:-[0-9]+} " /proc/[0-9]*/stat | cut -d ' ' -f 1
}

# Pings the address in the server's process title. Any reply counts, such as NOAUTH or the error of a TLS port.
health_check() {
    pid=$(server_pids | head -n 1)
    [ -n "$pid" ] || { warn "no server is running." && exit 1; }
    address=$(tr -d '\0' <"/proc/$pid/cmdline" | cut -s -d ' ' -f 2)
    host=${address%:*} && host=${host#-}
    case $host in '*') host=127.0.0.1 ;; '::*') host=::1 ;; esac
    case $address in
    unixsocket:*) exec redis-cli -s "${address#*:}" ping ;;
    *:[0-9]*) exec redis-cli -h "$host" -p "${address##*:}" ping ;;
    *) exit 0 ;; # the title is disabled or customized
    esac
}

# A shell ignores SIGTERM as process 1. Otherwise it dies, and the container ends before the server has saved.
supervise() {
    group=$$
    [ $$ != 1 ] || group="" # every process is ours, daemons included
    env --default-signal=INT,QUIT "$@" <&0 &
    child=$!
    for signal in HUP QUIT TERM USR1 USR2; do
        # shellcheck disable=SC2064 # expanded now on purpose
        trap "interrupted=yes; kill -$signal $child 2>/dev/null" "$signal"
    done
    trap 'interrupted=yes; kill -TERM $child 2>/dev/null' INT # a shell defers SIGINT until its command ends
    set +e
    interrupted=yes
    while [ -n "$interrupted" ]; do
        interrupted=""
        wait "$child"
        status=$?
    done
    for pid in $(server_pids "$group"); do kill -TERM "$pid"; done
    while [ -n "$(server_pids "$group")" ]; do sleep 0.1; done
    exit "$status"
}

# Gives a directory to the server's user, unless it holds unrelated files, as a home directory that is mounted by mistake does.
own_directory() {
    known='.*[.](rdb|aof|conf|acl|raft|log|pid|sock|lock|crt|key|pem)([.-].*)?|.*/(appendonlydir|temp-[^/]*|before-restore-[0-9]+)'
    known="$known|.*/(lost[+]found|[.]gitkeep|[.]gitignore|[.]DS_Store)"
    unknown=$(cd "$1" && find . -mindepth 1 -maxdepth 1 -regextype posix-extended ! -regex "$known" ! -user slotwise -print -quit) || return 0
    if [ -n "$unknown" ]; then
        warn "not changing the owner of $1, because it holds the unrelated file '${unknown#./}'. User 999 needs access to the data."
    else
        # Not fatal: a read-only file may be mounted there, and the server checks the access that it needs.
        find "$1" ! -user slotwise -exec chown --no-dereference slotwise {} + || warn "could not change the owner of everything in $1."
    fi
}

# Makes the configuration file readable, and its directory too if it is alone there.
own_configuration() {
    directory=$(dirname "$1")
    if ! $as_slotwise test -x "$directory" && [ "$(ls -A "$directory")" = "${1##*/}" ]; then
        chown slotwise "$directory" || return
    fi
    $as_slotwise test -r "$1" || chown slotwise "$1"
}

# Any other first word would become an argument of the option before it.
require_options() {
    case ${1:---} in
    --*) ;;
    *) warn "REDIS_ARGS must begin with an option, such as --requirepass. Remove any quotes around its value." && exit 1 ;;
    esac
}

[ "$(umask)" != 0022 ] || umask 0077
[ -n "${REDISCLI_AUTH:-}" ] || unset REDISCLI_AUTH # redis-cli would log in with the empty password

case ${1:-} in
--health-check) health_check ;;
"") set -- slotwise ;;
-* | *.conf) set -- slotwise "$@" ;;
redis-stack-server) shift && set -- slotwise "$@" ;;
esac

case ${1##*/} in
slotwise | redis-server | valkey-server) is_sentinel="" ;;
slotwise-sentinel | redis-sentinel | valkey-sentinel) is_sentinel=yes ;;
sh | ash | bash) if [ $# -gt 1 ]; then supervise "$@"; else exec "$@"; fi ;;
*.sh) supervise "$@" ;;
*) exec "$@" ;;
esac

configuration=${2:-}
[ "$configuration" != --sentinel ] || configuration=${3:-}
for argument; do
    [ "$argument" != --sentinel ] || is_sentinel=yes
done

# The conventions of the Redis Stack images. As there, the variables are split at blanks, and quotes have no special meaning.
# shellcheck disable=SC2086
case $is_sentinel:$configuration in
yes:*) [ -z "${REDIS_ARGS:-}" ] || warn "REDIS_ARGS does not apply to a Sentinel. Use its configuration file." ;;
:-v | :--version | :-h | :--help | :--check-config) ;;
*)
    if [ -f /redis-stack.conf ] && [ -z "${configuration##-*}" ]; then
        program=$1 configuration=/redis-stack.conf
        shift && set -- "$program" "$configuration" "$@"
    fi
    set -f
    require_options ${REDIS_ARGS:-}
    [ -z "${REDIS_DATA_DIR:-}" ] || set -- "$@" --dir "$REDIS_DATA_DIR"
    [ -z "${REDISEARCH_ARGS:-}" ] || set -- "$@" --loadmodule redisearch.so $REDISEARCH_ARGS
    [ -z "${REDISJSON_ARGS:-}" ] || set -- "$@" --loadmodule rejson.so $REDISJSON_ARGS
    [ -z "${REDISTIMESERIES_ARGS:-}" ] || set -- "$@" --loadmodule redistimeseries.so $REDISTIMESERIES_ARGS
    [ -z "${REDISBLOOM_ARGS:-}" ] || set -- "$@" --loadmodule redisbloom.so $REDISBLOOM_ARGS
    set -- "$@" ${REDIS_ARGS:-}
    set +f
    ;;
esac

if [ "$(id -u)" != 0 ] || [ -n "${SKIP_DROP_PRIVS:-}" ]; then
    exec "$@"
fi

if ! $as_slotwise true 2>/dev/null; then
    warn "running as root, because the container lacks the capabilities SETUID and SETGID. Start it with '--user 999' instead."
    exec "$@"
fi

if [ -z "${SKIP_FIX_PERMS:-}" ]; then
    own_directory /data
    [ "$PWD" = /data ] || own_directory "$PWD"
    [ "${REDIS_DATA_DIR:-/data}" = /data ] || own_directory "$REDIS_DATA_DIR"
    [ ! -f "$configuration" ] || own_configuration "$configuration" || warn "could not make $configuration readable for user 999."
fi

# A Sentinel replaces its configuration file. Redis 7's image runs it as root, so existing mounts often belong to root.
if [ -n "$is_sentinel" ] && [ -f "$configuration" ] && ! $as_slotwise test -w "$configuration" -a -w "$(dirname "$configuration")"; then
    warn "running as root, because user 999 cannot write $configuration and its directory."
    exec "$@"
fi

# shellcheck disable=SC2086 # a command with its options
exec $as_slotwise "$@"
