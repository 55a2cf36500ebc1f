#!/bin/sh
# The image's entry point. Started as root, it gives /data to the user slotwise and runs the server as that user.
# Any other command, such as sh or redis-cli, runs unchanged.
#
#   SKIP_FIX_PERMS=1     leaves the ownership of /data alone
#   SKIP_DROP_PRIVS=1    also keeps the server running as root
set -eu

case ${1:-} in
"") set -- slotwise ;;
-* | *.conf) set -- slotwise "$@" ;;
esac

case ${1##*/} in
slotwise | redis-server | valkey-server) sentinel_file="" ;;
slotwise-sentinel | redis-sentinel | valkey-sentinel) sentinel_file=${2:-} ;;
*) exec "$@" ;;
esac

if [ "$(id -u)" != 0 ] || [ -n "${SKIP_DROP_PRIVS:-}" ]; then
    exec "$@"
fi

warn() { echo "${0##*/}: $*" >&2; }
as_slotwise="setpriv --reuid slotwise --regid slotwise --clear-groups --"

if ! $as_slotwise true 2>/dev/null; then
    warn "running as root, because the container lacks the capabilities SETUID and SETGID. Start it with '--user 999' instead."
    exec "$@"
fi

# A failure is not fatal: a read-only file may be mounted there, and the server checks the access that it needs.
if [ -z "${SKIP_FIX_PERMS:-}" ]; then
    find /data ! -user slotwise -exec chown --no-dereference slotwise {} + || warn "could not change the owner of everything in /data."
fi

# A Sentinel replaces its configuration file. Redis 7's image runs it as root, so existing mounts often belong to root.
if [ -f "$sentinel_file" ] && ! $as_slotwise test -w "$sentinel_file" -a -w "$(dirname "$sentinel_file")"; then
    warn "running as root, because user 999 cannot write $sentinel_file and its directory."
    exec "$@"
fi

# shellcheck disable=SC2086 # a command with its options
exec $as_slotwise "$@"
