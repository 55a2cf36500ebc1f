#!/bin/sh
# The long tests, with fresh seeds: for a night or a release. See docs/internals/testing.md.
#
#   tools/soak.sh              all stages
#   tools/soak.sh STAGE...     some of them: client, kills, hogs, outside, image, simulations, servers, fuzz, asan, tsan, miri, arm64
#
# Each step's output, with the seed of any failure, is in target/soak-logs.
set -u
cd "$(dirname "$0")/.." || exit 1
. tools/setup.sh
. tools/steps.sh
PATH="$PWD/target/venv/bin:$PATH"
STEP_TIMEOUT=36000
workers=$(($(nproc) + 2))
seed=$(($(date +%s) % 100000000 * 10000))
release=${SLOTWISE:-${CARGO_TARGET_DIR:-target}/release/slotwise}
image_build=tests/blackbox/operations/test_image_build.py # a whole release build, so it does not run beside other tests
lossless=tests/blackbox/lossless/test_lossless_soak.py    # these control the machine's load themselves
shared_values=tests/blackbox/server/test_shared_values.py

stages=${*:-client kills hogs outside image simulations servers fuzz asan tsan miri arm64}
for stage in $stages; do
    case $stage in
    client | kills | hogs | outside | image | simulations | servers | fuzz | asan | tsan | miri | arm64) ;;
    *) sed -n '2,7s/^# \{0,1\}//p' "$0" >&2 && exit 2 ;;
    esac
done
need_build_tools
start_steps target/soak-logs
step install tools/install-test-deps.sh || summary
step install-soak pip install -q -r tests/requirements-soak.txt

# release_pytest NAME ARGUMENT...
release_pytest() {
    name=$1
    shift
    [ -n "${SLOTWISE:-}" ] || step "$name-build" cargo build --release --locked --bins || return
    step "$name" pytest -q --soak --seed random --timeout 3600 --slotwise "$release" "$@"
}

# AddressSanitizer checks every access to memory from the system allocator, which `--cfg asan` selects in place of jemalloc.
# RUSTC_BOOTSTRAP enables the unstable flag on a stable compiler; an explicit target keeps it away from build scripts.
asan() (
    host=$(rustc --print host-tuple)
    # shellcheck disable=SC2030,SC2031 # each stage has its own environment
    export RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Zsanitizer=address --cfg asan" CARGO_INCREMENTAL=0
    export CARGO_BUILD_TARGET="$host" CARGO_TARGET_DIR=target/asan CARGO_PROFILE_DEV_DEBUG=line-tables-only
    # Instrumented stack frames are larger, and Lua's pattern depth limit (src/script/build.rs) needs local variables on the real stack.
    # shellcheck disable=SC2030,SC2031 # each stage has its own environment
    export RUST_MIN_STACK=33554432 ASAN_OPTIONS=detect_stack_use_after_return=0
    step asan-unit env LSAN_OPTIONS="suppressions=$PWD/tests/leaks.supp" cargo test --locked --lib
    ASAN_OPTIONS="$ASAN_OPTIONS:detect_leaks=0" # the server does not free its data before it exits
    step asan-build cargo build --locked --bins &&
        step asan-client pytest -q -n "$workers" --seed random --slotwise "target/asan/$host/debug/slotwise" -m "not jemalloc" \
            tests/blackbox/commands tests/blackbox/transaction tests/blackbox/tls "$shared_values"
)

# ThreadSanitizer has to see all synchronization, so it needs an instrumented standard library, and epoll in place of io_uring.
# It also replaces the allocator, like AddressSanitizer, and crashes in threads that jemalloc starts.
tsan() (
    if [ ! -d "$(rustc --print sysroot)/lib/rustlib/src" ]; then
        record tsan "not run: it needs the component rust-src"
        return
    fi
    host=$(rustc --print host-tuple)
    # shellcheck disable=SC2030,SC2031 # each stage has its own environment
    export RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Zsanitizer=thread -Copt-level=0 --cfg asan" CARGO_INCREMENTAL=0
    # shellcheck disable=SC2030,SC2031 # each stage has its own environment
    export RUST_MIN_STACK=33554432 TSAN_OPTIONS=halt_on_error=1
    step tsan-build cargo build --locked --bin slotwise -Zbuild-std --target "$host" --target-dir target/tsan &&
        step tsan-client env SLOTWISE_OPTIONS="--io-backend epoll --jemalloc-bg-thread no" \
            pytest -q --slotwise "target/tsan/$host/debug/slotwise" "$shared_values" -k whole_values
)

miri() {
    if cargo +nightly miri --version >/dev/null 2>&1; then
        step miri cargo +nightly miri test --locked -p slotwise-foundation structures:: &&
            step miri-types cargo +nightly miri test --locked -p slotwise-array -p slotwise-json -p slotwise-probabilistic \
                -p slotwise-timeseries -p slotwise-vector
    else
        record miri "not run: it needs a nightly toolchain with the component miri"
    fi
}

# qemu-user has no io_uring. The black-box tests are those whose subject could differ between architectures: arithmetic, vector
# code, checksums, file and wire formats, Lua, ciphers and the allocator, with one test file of each larger feature.
arm64() {
    if [ "$(uname -m)" != x86_64 ]; then
        record arm64 "not run: the cross-build needs an x86-64 host"
        return
    fi
    step arm64-install tools/arm64.sh install && step arm64-build tools/arm64.sh cargo test --locked --no-run || return
    tools/arm64.sh cargo test -q --locked --lib -- --list uring:: >"$logs/arm64-io_uring.log"
    record arm64-io_uring "not run: the $(grep -c ': test$' "$logs/arm64-io_uring.log") Rust tests in $logs/arm64-io_uring.log"
    step arm64-rust tools/arm64.sh cargo test --locked --no-fail-fast -- --skip uring::
    set --
    for file in commands/test_every_command commands/test_differential commands/test_json commands/test_probabilistic \
        transaction/test_history transaction/test_script_numbers persistence/test_persistence persistence/test_crash \
        replication/test_replication_data cluster/test_cluster_replies tls/test_tls_verdicts; do
        set -- "$@" "tests/blackbox/$file.py"
    done
    step arm64-client tools/arm64.sh pytest -q -n "$workers" --seed random --shards=2-epoll "$@"
    # With 64 KB pages, the first slabs of a second core can outweigh what these tests release.
    step arm64-defrag tools/arm64.sh pytest -q -n "$workers" --shards=1-epoll tests/blackbox/memory/test_defragmentation.py
}

for stage in $stages; do
    case $stage in
    client) release_pytest client -n "$workers" -m "not outside" --ignore "$image_build" --ignore "$lossless" ;;
    kills | hogs) release_pytest "$stage" -s "$lossless" -k "$stage" ;;
    outside) release_pytest outside -m outside ;;
    image) release_pytest image "$image_build" ;;
    simulations)
        step power-loss env SLOTWISE_POWER_SEEDS="$seed-$((seed + 3000))" cargo test --locked -p slotwise-recovery power_tests
        step simulations env SLOTWISE_SIM_SEEDS="$seed-$((seed + 150))" cargo test --locked --lib -- simulation structures::table
        step more-seeds env SLOTWISE_SIM_SEEDS="$seed-$((seed + 2000))" cargo test --locked --lib -- a_fault_at_any_stage clients_that_mix a_scan_sees
        step loom env LOOM_MAX_PREEMPTIONS=3 RUSTFLAGS="--cfg loom" cargo test --locked --manifest-path tests/loom/Cargo.toml --target-dir target/loom
        ;;
    servers)
        [ -n "${SLOTWISE:-}" ] || step servers-build cargo build --release --locked --bins || continue
        step servers tools/simulate.sh "$release" "$seed-$((seed + 10000))" --covering
        step servers-waits tools/simulate.sh "$release" "$seed-$((seed + 3500))" --waits
        ;;
    fuzz) step fuzz env SLOTWISE_FUZZ_SEED="$seed" SLOTWISE_FUZZ_SECONDS=60 cargo test --locked --test fuzz_smoke ;;
    asan) asan ;;
    tsan) tsan ;;
    miri) miri ;;
    arm64) arm64 ;;
    esac
done
summary
