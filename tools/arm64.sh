#!/bin/sh
# Cross-builds for arm64 on an x86-64 Debian host, and runs tests under qemu-user. See docs/internals/testing.md.
#
#   tools/arm64.sh install              installs the compilers, the emulator and OpenSSL for arm64
#   tools/arm64.sh cargo ARGUMENT...    cargo for arm64: build --bins, test --lib
#   tools/arm64.sh pytest ARGUMENT...   black-box tests against the binaries that were built
#
# Everything but the Debian packages goes into ARM64_DIR, by default target/arm64.
set -eu
cd "$(dirname "$0")/.."
. tools/setup.sh
directory=${ARM64_DIR:-$PWD/target/arm64}
triple=aarch64-unknown-linux-gnu
conda_rust=$directory/rust-$RUST_PINNED # named by version, so that an older one is never used
libraries=$directory/openssl/usr/lib/aarch64-linux-gnu
emulator="qemu-aarch64 -cpu neoverse-n1 -L /usr/aarch64-linux-gnu -E LD_LIBRARY_PATH=$libraries"
PATH="$conda_rust/bin:$PWD/target/venv/bin:$PATH"

# The compiler and the standard library must have the same version, so conda-forge supplies both or neither.
install_rust() {
    [ ! -d "$(rustc --print target-libdir --target $triple)" ] || return 0
    if command -v micromamba >/dev/null 2>&1; then
        micromamba create -q -y -p "$conda_rust" -c conda-forge "rust=$RUST_PINNED" "rust-std-$triple=$RUST_PINNED" && return
        say "could not install Rust $RUST_PINNED for arm64 from conda-forge; trying rustup"
    fi
    rustup target add $triple
}

# Unpacked instead of installed, which would add an architecture to the host and could upgrade its own OpenSSL.
unpack_openssl() (
    [ ! -e "$directory/openssl/complete" ] || return 0
    mkdir -p "$directory/apt/lists/partial"
    cd "$directory/apt"
    set -- -qq -o APT::Architecture=arm64 -o APT::Architectures=arm64 \
        -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD" -o Dir::State::status=/dev/null
    apt-get "$@" update
    apt-get "$@" download libssl-dev '?name(^libssl3)'
    for package in *.deb; do dpkg-deb -x "$package" ../openssl; done
    cd ../openssl
    cp usr/include/aarch64-linux-gnu/openssl/* usr/include/openssl/
    rm -r ../apt
    touch complete
)

case ${1:-} in
install)
    { command -v aarch64-linux-gnu-gcc && command -v qemu-aarch64; } >/dev/null 2>&1 ||
        install_packages gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
    install_rust
    unpack_openssl
    ;;
cargo)
    export CARGO_BUILD_TARGET=$triple CARGO_TARGET_DIR="$directory/build"
    export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_RUNNER="$emulator"
    export OPENSSL_LIB_DIR="$libraries" OPENSSL_INCLUDE_DIR="$directory/openssl/usr/include"
    exec "$@"
    ;;
pytest)
    mkdir -p "$directory/bin"
    for program in slotwise slotwise-dump; do
        cat >"$directory/bin/$program" <<END
#!/bin/sh
exec $emulator -0 "\$0" "$directory/build/$triple/debug/$program" "\$@"
END
        chmod +x "$directory/bin/$program"
    done
    exec "$@" --slotwise="$directory/bin/slotwise"
    ;;
*) sed -n '2,8s/^# \{0,1\}//p' tools/arm64.sh >&2 && exit 2 ;;
esac
