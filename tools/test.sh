#!/bin/sh
# Installs what the tests need and runs them. See docs/internals/testing.md.
#
#   tools/test.sh                  a sample of every area's black-box tests, on the release build; installs only under target/
#   tools/test.sh --all            linters, Rust tests, loom, the simulation and all black-box tests; installs system packages
#   tools/test.sh --quick [ARG...] after an edit: formatting, an unoptimized build, and the basic tests or these; installs nothing
#   tools/test.sh ARGUMENT...      builds the server and runs only pytest, with these arguments: -k acl, tests/blackbox/cluster -n 6
#
# With CI=true a skip fails the run, except in the sample. Each step's output is in target/test-logs.
set -u
cd "$(dirname "$0")/.." || exit 1
. tools/setup.sh
. tools/steps.sh
PATH="$PWD/target/venv/bin:$PATH"
case ${CI:-} in "" | 0 | false) strict="" ;; *) strict=--fail-on-skip ;; esac
unset CI # with it, pytest would diff whole multi-megabyte replies
unset PYTHONDONTWRITEBYTECODE # with it, each worker would compile every test module

quick() {
    if ! cargo fmt --version >/dev/null 2>&1 || ! command -v pytest >/dev/null 2>&1 || ! command -v ruff >/dev/null 2>&1; then
        echo "--quick installs nothing. Run this once: tools/install-test-deps.sh" >&2
        exit 1
    fi
    [ $# -gt 0 ] || set -- tests/blackbox/commands/test_every_command.py tests/blackbox/operations/test_manual_pages.py
    # A directory of its own, so that the unoptimized server does not replace that of a full run.
    export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$PWD/target}/edit" CARGO_INCREMENTAL=1
    mkdir -p "$CARGO_TARGET_DIR"
    start_steps target/test-logs
    {
        step rustfmt cargo fmt --check
        step ruff ruff check --no-cache bench tests tools
        # Without Cargo, whose lock the build holds.
        step tidy-build env CARGO_MANIFEST_DIR="$PWD" rustc --edition 2024 -O --test tests/tidy.rs -o "$CARGO_TARGET_DIR/tidy" &&
            step tidy "$CARGO_TARGET_DIR/tidy"
    } &
    step build cargo build --locked --bins --config profile.dev.opt-level=0 --config 'profile.dev.package."*".opt-level=1' \
        --config profile.dev.package.slotwise-foundation.opt-level=1 &&
        step pytest env SLOTWISE="$CARGO_TARGET_DIR/debug/slotwise" pytest ${strict:+"$strict"} -q -n "$(nproc)" "$@"
    wait
    summary
}

sample() {
    [ -n "${SLOTWISE:-}" ] || need_build_tools
    start_steps target/test-logs
    step install tools/install-test-deps.sh --python || summary
    if [ -z "${SLOTWISE:-}" ]; then
        # The command of tools/run.sh, so that its build is reused. Otherwise a small machine can need longer than a step may take.
        (STEP_TIMEOUT=14400 && step build cargo build --release --locked --bins) || summary
        export SLOTWISE="${CARGO_TARGET_DIR:-$PWD/target}/release/slotwise"
    fi
    step collect pytest --collect-only -qq && # compiles the test modules once, for all workers
        step pytest pytest --sample 3 -q -r fE -n 4 --dist worksteal --durations 10
    record "left out" "the other black-box tests, Rust tests, loom, the simulation, linters and license checks; tools/test.sh --all runs them"
    summary
}

[ $# -gt 0 ] || sample
if [ "$1" = --quick ]; then
    shift
    quick "$@"
fi

need_build_tools
if [ "$*" != --all ]; then
    cmp -s tests/requirements.txt target/venv/requirements.txt || tools/install-test-deps.sh || exit 1
    case " $* " in *" --slotwise"[=\ ]*) ;; *) [ -n "${SLOTWISE:-}" ] || cargo build --locked --bins || exit 1 ;; esac
    exec pytest ${strict:+"$strict"} "$@"
fi

linters() {
    if command -v shellcheck >/dev/null 2>&1 || [ -n "$strict" ]; then
        step shellcheck shellcheck .ci/run tools/*.sh deploy/docker/*.sh deploy/kubernetes/*/*.sh deploy/debian/p* tests/kubernetes/*.sh
    else
        record shellcheck "skipped: shellcheck is not installed"
    fi
    if [ -x target/actionlint/bin/actionlint ] || [ -n "$strict" ]; then
        step actionlint target/actionlint/bin/actionlint .github/workflows/*.yml
    else
        record actionlint "skipped: actionlint is not installed"
    fi
    step ruff ruff check --no-cache bench tests tools
    step mypy mypy --config-file tools/mypy.ini
    step rustfmt cargo fmt --check
}

check_dependencies() {
    deny=$(PATH="$PWD/target/cargo-deny/bin:$PATH" command -v cargo-deny || echo cargo-deny)
    if [ ! -x "$deny" ] && [ -z "$strict" ]; then
        record licenses "skipped, as are advisories: cargo-deny is not installed"
        return
    fi
    step licenses "$deny" --locked check --config tools/deny.toml licenses sources
    if GIT_TERMINAL_PROMPT=0 timeout 10 git ls-remote https://github.com/RustSec/advisory-db HEAD >/dev/null 2>&1; then
        step advisories "$deny" --locked check --config tools/deny.toml advisories
    else
        record advisories "not checked: the RustSec database is unreachable"
    fi
}

check_simulator() {
    [ "$(uname -m)" = x86_64 ] || return 0
    set -- --manifest-path tests/simulation/Cargo.toml
    step simulation-rustfmt cargo fmt --check --all "$@"
    set -- "$@" --locked --target-dir target/simulation
    step simulation-clippy cargo clippy "$@" --all-targets -- -D warnings
    step simulation-checker cargo test "$@"
    step simulation-build cargo build "$@"
}

simulation() {
    if [ "$(uname -m)" != x86_64 ]; then
        record simulation "not run: it needs an x86-64 host"
        return
    fi
    server=${SLOTWISE:-${CARGO_TARGET_DIR:-target}/debug/slotwise}
    step simulation tools/simulate.sh "$server" 0-140 --covering
    step simulation-waits tools/simulate.sh "$server" 0-80 --waits --covering
    step simulation-hot-keys tools/simulate.sh "$server" 0-40 --fault KeyMigration
    step simulation-groups tools/simulate.sh "$server" 0-16 --group
    step simulation-bursts tools/simulate.sh "$server" 0-24 --fault WriteBurst
    step simulation-group-bursts tools/simulate.sh "$server" 0-12 --fault WriteBurst --group
    step simulation-throttling tools/simulate.sh "$server" 6-14 --throttle --covering
    step simulation-determinism tools/simulate.sh "$server" 140-148 --twice
}

# Incremental compilation only slows down a first run.
[ -d "${CARGO_TARGET_DIR:-target}/debug" ] || export CARGO_INCREMENTAL="${CARGO_INCREMENTAL:-0}"

# The compiler often uses one CPU only, so other steps always run beside it.
start_steps target/test-logs
{
    step install tools/install-test-deps.sh && linters
    step collect pytest --collect-only -qq # compiles the test modules once, for all workers
    step loom env RUSTFLAGS="--cfg loom" cargo test --locked --manifest-path tests/loom/Cargo.toml --target-dir target/loom
    check_simulator
    check_dependencies
} &
step build cargo build --locked --bins
wait
if ! passed install || ! passed build; then summary; fi

# The compiler gets the CPU time that the tests leave. Otherwise it starves the test clients, and their deadlines pass on a slow machine.
{
    step cargo-test-build nice -n 19 cargo test --locked --no-run
    step clippy nice -n 19 cargo clippy --locked --all-targets -- -D warnings &
    step cargo-test cargo test --locked --no-fail-fast
    wait
} &
simulation
# The black-box tests mostly wait, so they have more workers than CPUs.
step pytest pytest ${strict:+"$strict"} -q -n "$(($(nproc) + 4))" --dist worksteal --durations 10
wait
summary
