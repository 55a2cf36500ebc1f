#!/bin/sh
# Writes a compressed backup that is named after the time, then deletes all but the newest KEEP. A failed backup deletes nothing.
# Backups of a server that has lost most of its data do not displace the largest older backup.
#
#   scheduled-backup.sh DIRECTORY KEEP [OPTION...]      the options are those of "slotwise-dump backup"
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
name=slotwise-$(date -u +%Y%m%dT%H%M%S.%3NZ)$suffix
slotwise-dump backup --compress gzip "$@" -- "$partial/$name"
mv -- "$partial/$name" "$directory/"
rmdir -- "$partial"
cd -- "$directory"
sync .

# These functions write and read lists of names that end with a null byte.
newest_first() { printf '%s\0' "$name" && printf '%s\0' slotwise-????????T??????.???Z$suffix | grep -zvxF "$name" | sort -zr; }
expired() { newest_first | tail -z -n "+$((keep + 1))"; }
# Prints the size in bytes, a tab, and the name.
largest() { du -sb --files0-from=- | sort -nr | head -n 1; }

kept_bytes=$(newest_first | head -z -n "$keep" | largest | cut -f 1)
expired_bytes=$(expired | largest | cut -f 1)
spared=""
if [ "${expired_bytes:-0}" -gt $((2 * kept_bytes)) ]; then
    spared=$(expired | largest | cut -f 2)
    echo "Kept $spared, which is more than twice as large as the newest backups. Delete it if the data has shrunk on purpose." >&2
fi
expired | grep -zvxF "$spared" | xargs -0 rm -rf --
