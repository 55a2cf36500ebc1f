#!/bin/sh
# Writes a compressed backup that is named after the time, then deletes all but the newest KEEP. A failed backup deletes nothing.
# An older backup stays if it is more than twice as large as every newer one, because the server may have lost its data.
#
#   scheduled-backup.sh DIRECTORY KEEP [OPTION...]      the options are those of "slotwise-dump backup"
#
# If the server is a node of a cluster, the whole cluster is backed up, unless the options include --single-node.
set -eu
umask 0077

case ${2:-} in
"" | 0* | *[!0-9]*) echo "usage: ${0##*/} DIRECTORY KEEP [OPTION...], where KEEP is 1 or more" >&2 && exit 2 ;;
esac
directory=$1 keep=$2 suffix=.rdb.gz
shift 2
for option; do
    [ "$option" != --cluster ] || suffix=""
done

exec 9>"$directory/.lock"
flock --nonblock 9 || { echo "Another backup into $directory is running." >&2 && exit 1; }
partial=$directory/.partial
rm -rf -- "$partial" # left by a backup that was killed
mkdir -- "$partial"
exec 8>&1 # only the errors of the first attempt are captured
time=$(date -u +%Y%m%dT%H%M%S.%3NZ)
if report=$(slotwise-dump backup --compress gzip "$@" -- "$partial/slotwise-$time$suffix" 2>&1 >&8); then
    [ -z "$report" ] || echo "$report" >&2
else
    status=$?
    case $report in
    *"is a cluster node"*) suffix="" ;;
    *) echo "$report" >&2 && exit "$status" ;;
    esac
    slotwise-dump backup --compress gzip --cluster "$@" -- "$partial/slotwise-$time"
fi
name=slotwise-$time$suffix
mv -- "$partial/$name" "$directory/"
rmdir -- "$partial"
cd -- "$directory"
sync .

position=0 largest_newer_bytes=0
{ echo "$name" && printf '%s\n' slotwise-* | grep -xE "slotwise-[0-9]{8}T[0-9]{6}\.[0-9]{3}Z$suffix" | grep -vxF "$name" | sort -r; } |
    while read -r backup; do
        position=$((position + 1))
        bytes=$(find "$backup" -name '*.rdb.gz' -exec du -cb -- {} + | tail -n 1 | cut -f 1)
        bytes=${bytes:-0}
        if [ "$position" -gt "$keep" ]; then
            if [ "$bytes" -le $((2 * largest_newer_bytes)) ]; then
                rm -rf -- "$backup"
                continue
            fi
            echo "Kept $backup, which is more than twice as large as every newer backup. Delete it if the data has shrunk on purpose." >&2
        fi
        [ "$bytes" -le "$largest_newer_bytes" ] || largest_newer_bytes=$bytes
    done
