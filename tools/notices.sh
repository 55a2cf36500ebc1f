#!/bin/sh
# Prints THIRD-PARTY-NOTICES: the licenses of everything that is compiled into the programs, for the versions in Cargo.lock.
#
#   tools/notices.sh [LIBRARY...]      also covers these shared libraries of a Debian system, which the tarball bundles
set -eu
cd "$(dirname "$(readlink -f "$0")")/.."
export LC_ALL=C
work=$(mktemp -d "${TMPDIR:-/tmp}/slotwise-notices.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

heading() {
    component=$1
    printf '\n\n======== %s ========\n' "$1"
}

# quote FILE [NAME]: prints a file, or refers to an identical one that was printed before.
quote() {
    digest=$(sha256sum <"$1")
    first=$work/${digest%% *} label=${2:-${1##*/}}
    if [ -e "$first" ]; then
        read -r place <"$first"
        printf '\n-- %s: the same text as %s\n' "$label" "$place"
    else
        echo "$label of $component" >"$first"
        printf '\n-- %s\n\n' "$label"
        cat "$1"
    fi
}

cargo metadata --locked --format-version 1 --filter-platform "$(rustc --print host-tuple)" >"$work/metadata"
grep -o '"manifest_path":"[^"]*' "$work/metadata" | sed 's/.*"//; s/Cargo.toml$//' >"$work/directories"
cargo tree --locked -p slotwise --color never --edges normal,no-proc-macro --prefix none --format '{p} {l}' >"$work/tree"
sed '/^slotwise[ -]/d; s/ (\*)$//' "$work/tree" | sort -u >"$work/crates"

echo "Slotwise contains the following software. Each crate's source is available from crates.io, under its name and version."

heading "The Rust standard library"
echo "Copyright (c) The Rust Project Contributors. License: MIT OR Apache-2.0"
quote deploy/licenses/MIT.txt

heading "Lua 5.1, with corrections"
lua=$(grep -F /lua-src- "$work/directories")
sed -n '/^\* Copyright/,/^\*\*/s/^\*\( \|$\)//p' "$lua"lua-5.1*/lua.h >"$work/lua.h"
[ -s "$work/lua.h" ] || fail "lua.h in $lua has no copyright notice."
quote "$work/lua.h"

heading t-digest-c
quote deploy/licenses/t-digest-c.txt

while read -r name version license; do
    directory=$(grep -F "/$name-${version#v}/" "$work/directories") || fail "cargo has no sources of $name $version."
    heading "$name ${version#v}"
    echo "License: $license"
    # Subdirectories hold the licenses of bundled code, such as jemalloc.
    find "$directory" -type d \( -name 'test*' -o -name debian \) -prune -o -type f ! -name '*.rs' -regextype posix-extended \
        -iregex '.*/(licen[cs]es/|(un)?licen[cs]e|copying|copyright|notice)[^/]*' -printf '%P\n' | sort >"$work/files"
    while read -r file; do quote "$directory$file" "$file"; done <"$work/files"
    grep -qv / "$work/files" && continue
    echo "The crate has no license file of its own. Copyright (c) its authors:"
    awk '/^(authors|repository) = /, /[]"]$/' "${directory}Cargo.toml"
    case $license in
    *AND*) fail "$name has no license file, and needs several: $license. Add them to this script." ;;
    *Apache-2.0*) quote LICENSE Apache-2.0 ;;
    *MIT*) quote deploy/licenses/MIT.txt ;;
    *) quote "deploy/licenses/$license.txt" ;;
    esac
done <"$work/crates"

for library; do
    # dpkg knows a file under either /lib or /usr/lib.
    path=$(readlink -f "$library")
    heading "lib/${library##*/}"
    if ! owner=$(dpkg-query --search "$path" 2>/dev/null || dpkg-query --search "${path#/usr}" 2>/dev/null); then
        echo "No Debian package owns $library. Add its license before you distribute it." | tee /dev/stderr
        continue
    fi
    # shellcheck disable=SC2016 # dpkg's own variables
    dpkg-query --show --showformat 'An unmodified copy. For its source: apt-get source ${source:Package}=${source:Version}\n' "${owner%%: *}"
    copyright=/usr/share/doc/${owner%%:*}/copyright
    quote "$copyright"
    grep -o '/usr/share/common-licenses/[A-Za-z0-9.-]*[A-Za-z0-9]' "$copyright" | sort -u | while read -r file; do quote "$file"; done
done
