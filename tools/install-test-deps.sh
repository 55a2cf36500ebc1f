#!/bin/sh
# Installs what the tests need: Debian packages, and Python packages, peers, Node.js and its clients, Helm and monitoring agents under target/.
# Only the Python packages are required. Tests that need something else that is missing are skipped, which fails the run in CI.
#
#   tools/install-test-deps.sh --python   only pytest and the other packages of target/venv
set -u
root=$(cd "$(dirname "$0")/.." && pwd)
cd "$root" || exit 1
. tools/setup.sh
mkdir -p target

# Installs the package of each PROGRAM:PACKAGE whose program is missing.
install_missing() {
    missing=""
    for pair; do
        PATH="$PATH:/usr/sbin" command -v "${pair%:*}" >/dev/null 2>&1 || missing="$missing ${pair#*:}"
    done
    # shellcheck disable=SC2086 # one word per package
    [ -z "$missing" ] || install_packages $missing
}

# venv_without_root ENVIRONMENT PYTHON: Debian's Python lacks ensurepip until root installs it, but anyone can unpack pip's wheel.
venv_without_root() (
    "$2" -m venv --without-pip "$1" && cd "$1" && apt-get download -qq python3-pip-whl && dpkg-deb -x python3-pip-whl_*.deb wheel || exit
    set -- wheel/usr/share/python-wheels/pip-*.whl
    bin/python "$1/pip" install -q --no-index "$1" && rm -r wheel python3-pip-whl_*.deb
)

# python_packages ENVIRONMENT REQUIREMENTS PREFERRED_PYTHON
python_packages() {
    cmp -s "$2" "$1/requirements.txt" && return
    python=$3
    "$python" -c 'import ensurepip, tomllib, venv' 2>/dev/null || python=python3
    if [ ! -x "$1/bin/pip" ] && ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
        { ! as_root true && venv_without_root "$1" "$python"; } || install_packages python3 python3-venv || return
    fi
    say "installing Python packages in $1"
    [ -x "$1/bin/pip" ] || "$python" -m venv "$1" || return
    "$1/bin/pip" install -q --no-compile --disable-pip-version-check -r "$2" &&
        cp "$2" "$1/requirements.txt"
}

# conda_program PROGRAM VERSION [DIRECTORY [PACKAGE]]: what Debian lacks. tests/blackbox/harness/programs.py knows the default directory.
conda_program() {
    directory=${3:-target/servers/$1-$2}
    [ ! -x "$directory/bin/$1" ] || return 0
    command -v micromamba >/dev/null 2>&1 || { say "$1 $2 is not installed: it needs micromamba" && return; }
    say "installing $1 $2 in $directory"
    timeout 300 micromamba create -q -y -p "$root/$directory" -c conda-forge "${4:-$1}=$2"
}

# For the tests of the Helm chart. tests/blackbox/operations/helm_kit.py and tools/manifests.sh know the directory.
kubernetes_programs() {
    packages="kubernetes-helm=4.2.0 kubernetes-client=1.34.3 kubernetes-server=1.34.3 etcd=3.4.16"
    [ "$(cat target/kubernetes/packages 2>/dev/null)" != "$packages" ] || return 0
    command -v micromamba >/dev/null 2>&1 || { say "Helm and the Kubernetes API server are not installed: they need micromamba" && return; }
    say "installing Helm, kubectl, the Kubernetes API server and etcd in target/kubernetes"
    # shellcheck disable=SC2086 # one word per package
    timeout 300 micromamba create -q -y -p "$root/target/kubernetes" -c conda-forge $packages && echo "$packages" >target/kubernetes/packages
}

# node_is_at_least MAJOR_VERSION
node_is_at_least() {
    major=$(node --version 2>/dev/null | sed -n 's/^v\([0-9]*\)\..*/\1/p')
    [ "${major:-0}" -ge "$1" ] && command -v npm >/dev/null 2>&1
}

# Debian's Node.js is too old. tests/blackbox/harness/programs.py knows the directory of the one that replaces it.
node_packages() (
    manifest=tests/blackbox/libraries/node/package.json
    version=$(sed -n 's/.*"node": ">=\([0-9]*\)".*/\1/p' "$manifest")
    PATH="$root/target/nodejs-$version/bin:$PATH"
    node_is_at_least "$version" || conda_program node "$version" "target/nodejs-$version" nodejs
    node_is_at_least "$version" || { say "the Node.js clients are not installed: they need Node.js $version or newer, and npm" && return 1; }
    cmp -s "$manifest" target/node/installed.json && return
    say "installing Node.js clients in target/node"
    mkdir -p target/node && cp "$manifest" target/node/ && cd target/node &&
        timeout 300 npm install --no-audit --no-fund --silent && cp package.json installed.json
)

# Unpacked instead of installed, because some of these packages start a service.
monitoring_agents() (
    [ ! -e target/monitors/complete ] && command -v apt-get >/dev/null 2>&1 || return 0
    say "unpacking monitoring agents in target/monitors"
    mkdir -p target/monitors/packages && cd target/monitors/packages || return
    download() {
        timeout 300 apt-get download -qq prometheus prometheus-redis-exporter collectd-core libhiredis0.14 monitoring-plugins-contrib \
            libredis-perl libio-socket-timeout-perl libperlio-via-timeout-perl libtry-tiny-perl
    }
    download || { as_root apt-get update -qq && download; } || return
    for package in *.deb; do dpkg-deb -x "$package" .. || return; done
    rm -f ./*.deb && touch ../complete
)

# The proxy of the Helm chart. Unpacked instead of installed, because the package starts a service.
haproxy_program() (
    [ ! -e target/haproxy/complete ] && command -v apt-get >/dev/null 2>&1 || return 0
    say "unpacking HAProxy in target/haproxy"
    mkdir -p target/haproxy/packages && cd target/haproxy/packages || return
    download() { timeout 300 apt-get download -qq haproxy liblua5.3-0 libopentracing-c-wrapper0 libopentracing1; }
    download || { as_root apt-get update -qq && download; } || return
    for package in *.deb; do dpkg-deb -x "$package" .. || return; done
    rm -f ./*.deb && touch ../complete
)

# A distribution's Python is built with PGO, and runs the tests faster than one from pyenv.
test_runner() { python_packages target/venv tests/requirements.txt /usr/bin/python3; }

if [ "${1:-}" = --python ]; then
    test_runner
    exit
fi

install_missing redis-server:redis-server redis-cli:redis-tools shellcheck:shellcheck openssl:openssl crun:crun ip:iproute2 strace:strace groff:groff-base zstd:zstd lz4:lz4 curl:curl
install_missing systemd-analyze:systemd
install_missing chromium:chromium # separately: not every distribution has this package
[ -n "${REDIS8:-}" ] || conda_program redis-server 8.8.0
[ -n "${VALKEY9:-}" ] || conda_program valkey-server 9.1.0
conda_program cargo-deny 0.19.0 target/cargo-deny
conda_program actionlint 1.7.12 target/actionlint
kubernetes_programs
node_packages
monitoring_agents
haproxy_program
{ cargo fmt --version && cargo clippy --version; } >/dev/null 2>&1 || rustup component add rustfmt clippy
python_packages target/venv-search tests/requirements-search.txt python3
python_packages target/venv-queues tests/requirements-queues.txt /usr/bin/python3
test_runner
