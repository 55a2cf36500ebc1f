#!/bin/sh
# Builds and runs the whole-server simulation. See docs/internals/design/simulation.md.
#
#   tools/simulate.sh SERVER SEED|FROM-TO [OPTION]...     without arguments, lists the options
set -eu
root=$(dirname "$0")/..
cargo build --quiet --locked --manifest-path "$root/tests/simulation/Cargo.toml" --target-dir "$root/target/simulation"
exec "$root/target/simulation/debug/simulate" "$@"
