#!/bin/sh
# Builds target/release with profile-guided optimization. It compiles the server twice, and runs tools/pgo-workload.sh in between.
#
# Needs redis-benchmark, redis-cli, and an llvm-profdata that matches rustc: `rustup component add llvm-tools`, or set LLVM_PROFDATA.
set -eu
cd "$(dirname "$0")/.."
profdata=${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}
for tool in "$profdata" redis-benchmark redis-cli; do
    command -v "$tool" >/dev/null || {
        echo "$tool is missing. Install redis-tools, and run 'rustup component add llvm-tools' or set LLVM_PROFDATA." >&2
        exit 1
    }
done
work=$PWD/target/pgo
rm -rf "$work"
mkdir -p "$work"

# Unlike RUSTFLAGS, a wrapper leaves the dependencies as they are. Cargo does not notice when its option changes.
cat >"$work/rustc" <<'END'
#!/bin/sh
exec "$@" "$PGO_OPTION"
END
chmod +x "$work/rustc"
build() {
    cargo clean --release --locked --target-dir target --workspace
    PGO_OPTION=$1 RUSTC_WORKSPACE_WRAPPER="$work/rustc" cargo build --release --locked --target-dir target --bins
}

build "-Cprofile-generate=$work/counts"
# If a later step fails, the slow instrumented programs must not be taken for a release.
mv target/release/slotwise target/release/slotwise-dump "$work"
tools/pgo-workload.sh "$work/slotwise"
# With --sparse, functions that have not run are optimized as usual, instead of for size.
"$profdata" merge --sparse -o "$work/merged.profdata" "$work/counts"
build "-Cprofile-use=$work/merged.profdata"
