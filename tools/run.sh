#!/bin/sh
# Builds Slotwise and starts it with config/slotwise.conf, on a fresh Debian or Ubuntu machine too.
#
#   tools/run.sh                          then, elsewhere: redis-cli ping
#   tools/run.sh --port 7000 --shards 4   further arguments go to the server
#
# The dashboard is at http://127.0.0.1:9121/ (loopback only). --http-port moves it, and --http-port 0 turns it off.
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
. "$root/tools/setup.sh"
need_build_tools
say "building the release binaries (the first time takes some minutes)"
(cd "$root" && cargo build --release --locked --bins)
binary="${CARGO_TARGET_DIR:-$root/target}/release/slotwise"
exec "$binary" "$root/config/slotwise.conf" --http-port 9121 "$@"
