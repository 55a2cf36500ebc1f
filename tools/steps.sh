# shellcheck shell=sh
# Runs named steps, each with a log and a timeout, and summarizes them. Sourced by test.sh and soak.sh.

STEP_TIMEOUT=4500 # seconds; detects a hang
# Seconds between the timeout's SIGTERM and SIGKILL. pytest waits for its workers before it lists the tests that have failed.
KILL_DELAY=60

# start_steps DIRECTORY: where the logs go.
start_steps() {
    logs=$1
    began=$(date +%s)
    mkdir -p "$logs"
    : >"$logs/results"
    trap 'kill 0' INT # background steps ignore Ctrl-C
}

# record NAME RESULT
record() {
    echo "$1: $2" >>"$logs/results"
    say "$1: $2"
}

# step NAME COMMAND...: fails on a non-zero exit status, which includes a timeout. Steps may run concurrently.
step() (
    name=$1 log="$logs/$1.log" step_began=$(date +%s)
    shift
    say "$name: started; output in $log"
    if timeout --foreground --verbose -k "$KILL_DELAY" "$STEP_TIMEOUT" "$@" >"$log" 2>&1 </dev/null; then
        record "$name" "ok in $(($(date +%s) - step_began)) s"
    else
        status=$?
        tail -n 300 "$log" | cut -c1-600
        record "$name" "FAILED with status $status; see $log"
        return 1
    fi
)

# passed NAME
passed() {
    grep -q "^$1: ok" "$logs/results"
}

# Prints each step's result with its test counts, and exits.
summary() {
    say "summary after $(($(date +%s) - began)) s"
    while IFS= read -r result; do
        echo "$result"
        grep -ahsE '^(test result: |test .* FAILED$|FAILED |ERROR |SKIPPED |folder [a-z]+: |not in the sample: |[0-9]+ (passed|failed|skipped).* in [0-9])' "$logs/${result%%:*}.log" |
            grep -v ' 0 passed; 0 failed' | cut -c1-300 | sed 's/^/    /'
    done <"$logs/results"
    ! grep -q FAILED "$logs/results"
    exit
}
