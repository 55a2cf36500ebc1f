"""The server passes every test of node-redis's own suite that Redis 8 passes.

The tests are not part of this repository. NODE_REDIS_SRC names a checkout of redis/node-redis at version 5 (tag client@5...) in
which `npm install` and `npm run build` have been run. The suite starts its servers with docker: a program of that name, which
starts the server under test instead, stands first on its path. Proxies and certificates come from images, so tests that need them
fail with either server. Redis is asked only for the tests that have failed. SUITE_FILES may name files of packages/client, and
SUITE_VERSION the version of Redis whose tests run.
"""

import contextlib
import os
import signal
import tempfile
from pathlib import Path

import library_kit
import programs
import pytest
from mocha import compare, mocha
from support import default_slotwise, is_redis, scratch_root

SECONDS_MAX = 900
# `docker run -e PORT=... [-v file:place] ... image word ...` and `docker rm -f id`, the id being a process.
DOCKER = r"""#!/bin/sh
if [ "$1" = rm ]; then
    kill "$3" 2>/dev/null
    exit 0
fi
[ "$1" = run ] || exit 1
port="" file=""
while [ $# -gt 0 ]; do
    case "$1" in
    -e) case "$2" in PORT=*) port=${2#PORT=} ;; esac; shift ;;
    -v) file=${2%%:*}; shift ;;
    --network) shift ;;
    *:*) shift; break ;;
    esac
    shift
done
[ -n "$port" ] || exit 1
place=$(mktemp -d "$SERVERS/XXXXXX")
cd "$place" || exit 1
if [ -n "$file" ]; then
    # The suite writes the file meanwhile, and takes for granted that a container takes longer to start.
    until [ -s "$file" ]; do sleep 0.05; done
    cp "$file" sentinel.conf
    set -- sentinel.conf --sentinel
else
    # shellcheck disable=SC2086 # words
    set -- --port "$port" --save "" --protected-mode no --repl-diskless-sync-delay 0 $SERVER_OPTIONS "$@"
fi
"$SERVER" "$@" >log 2>&1 </dev/null &
echo $! | tee pid
"""


def run(source, binary, shards, files, version, names):
    """What the suite says of a server."""
    with tempfile.TemporaryDirectory(dir=scratch_root()) as scratch:
        docker = Path(scratch) / "docker"
        docker.write_text(DOCKER)
        docker.chmod(0o755)
        package = source / "packages" / "client"
        words = ["-r", "tsx", "--exit", "--timeout", "20000", *files, f"--redis-tag={version}"]
        options = "" if is_redis(binary) else f"--shards {shards}"
        try:
            return mocha(words, package, SECONDS_MAX, names, PATH=f"{scratch}:{os.environ['PATH']}", SERVER=os.path.abspath(binary),
                         SERVERS=scratch, SERVER_OPTIONS=options)
        finally:
            for file in Path(scratch).glob("*/pid"):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(file.read_text()), signal.SIGKILL)


@pytest.mark.soak
@pytest.mark.outside
@pytest.mark.timeout(2 * SECONDS_MAX + 300)
def test_what_passes_with_redis_passes_here(shards):
    source = library_kit.checkout("NODE_REDIS_SRC", "redis/node-redis")
    assert (source / "packages" / "client" / "dist" / "index.js").exists(), f"run npm install and npm run build in {source}"
    programs.node()
    binaries = {"s": default_slotwise(), "r8": programs.peer("r8")}
    files = library_kit.chosen_files() or ["./lib/**/*.spec.ts"]
    compare(lambda kind, names: run(source, binaries[kind], shards, files, os.environ.get("SUITE_VERSION", "8.2"), names))
