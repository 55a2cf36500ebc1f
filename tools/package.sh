#!/bin/sh
# Makes a Debian package and a tarball from the release build.
#
#   tools/package.sh                   writes target/slotwise_VERSION_ARCHITECTURE.deb and target/slotwise-VERSION-ARCHITECTURE.tar.gz
#   tools/package.sh --program DIR     takes slotwise and slotwise-dump from there instead of target/release
#   sudo apt install ./target/slotwise_*.deb       a server as a service: user slotwise, /etc/slotwise, /var/lib/slotwise
#   tar -xzf target/slotwise-*.tar.gz && slotwise-*/slotwise       for everybody else: on any distribution
set -eu
root=$(cd "$(dirname "$0")/.." && pwd)
cd "$root"

programs=""
if [ "${1:-}" = "--program" ]; then
    programs=${2:?--program wants a directory}
elif [ -n "${1:-}" ]; then
    sed -n '2,8s/^# \{0,1\}//p' "$0"
    exit 2
fi
if [ -z "$programs" ]; then
    programs=target/release
    for program in slotwise slotwise-dump; do
        [ -x "$programs/$program" ] || cargo build --release --locked --bin "$program"
    done
fi
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
case $(uname -m) in
x86_64) architecture=amd64 ;;
aarch64) architecture=arm64 ;;
*) architecture=$(uname -m) ;;
esac

work=$(mktemp -d "${TMPDIR:-/tmp}/slotwise-package.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' INT TERM

# --- the package -----------------------------------------------------------------------------------------------------

tree=$work/tree
install -d "$tree/DEBIAN" "$tree/usr/share/doc/slotwise" "$tree/etc/slotwise"
for program in slotwise slotwise-dump; do
    install -Dm755 "$programs/$program" "$tree/usr/bin/$program"
    strip --strip-debug "$tree/usr/bin/$program" 2>/dev/null || true
done
ln -s slotwise "$tree/usr/bin/slotwise-sentinel"
ln -s slotwise "$tree/usr/bin/slotwise-cli"
install -Dm644 -t "$tree/lib/systemd/system" deploy/slotwise.service deploy/slotwise-sentinel.service
install -m644 deploy/debian/sentinel.conf "$tree/etc/slotwise/"
install -m644 deploy/prometheus/slotwise-rules.yml deploy/grafana/slotwise.json "$tree/usr/share/doc/slotwise/"
tools/man.sh "$programs" "$version" "$work/man/man1"
install -Dm644 -t "$tree/usr/share/man/man1" "$work"/man/man1/*
gzip -9n "$tree"/usr/share/man/man1/*
install -Dm644 deploy/debian/logrotate "$tree/etc/logrotate.d/slotwise"
install -m644 README.md docs/reference/changelog.md "$tree/usr/share/doc/slotwise/"
tools/notices.sh >"$tree/usr/share/doc/slotwise/THIRD-PARTY-NOTICES"
# The manual, with the files that it links to.
cp -RL docs config deploy LICENSE "$tree/usr/share/doc/slotwise/"
chmod -R u=rwX,go=rX "$tree/usr/share/doc/slotwise"
install -m644 LICENSE "$tree/usr/share/doc/slotwise/copyright"
# The documented configuration, with the places of a service.
sed -e 's|^dir .*|dir /var/lib/slotwise|' -e 's|^logfile .*|logfile /var/log/slotwise/slotwise.log|' \
    -e 's|^http-port .*|http-port 9121|' -e 's|^bind .*|bind 127.0.0.1 -::1|' \
    config/slotwise.conf >"$tree/etc/slotwise/slotwise.conf"
for line in 'dir /var/lib/slotwise' 'logfile /var/log/slotwise/slotwise.log'; do
    grep -qx "$line" "$tree/etc/slotwise/slotwise.conf" || echo "$line" >>"$tree/etc/slotwise/slotwise.conf"
done
for script in postinst prerm postrm; do
    install -m755 "deploy/debian/$script" "$tree/DEBIAN/$script"
done
printf '%s\n' /etc/slotwise/slotwise.conf /etc/slotwise/sentinel.conf /etc/logrotate.d/slotwise >"$tree/DEBIAN/conffiles"
# The version of a library that the programs need: the newest of the symbols that they use.
needed() {
    objdump -T "$tree/usr/bin/slotwise" "$tree/usr/bin/slotwise-dump" 2>/dev/null |
        sed -n "s/.*$1_\([0-9][0-9.]*\).*/\1/p" | sort -V | tail -n 1
}
libc=$(needed GLIBC)
libssl=$(needed OPENSSL)
case $libssl in
1*) libssl=libssl1.1 ;;
*) libssl="libssl3 (>= ${libssl:-3.0.0}) | libssl3t64 (>= ${libssl:-3.0.0})" ;;
esac
cat >"$tree/DEBIAN/control" <<END
Package: slotwise
Version: $version
Architecture: $architecture
Maintainer: The Slotwise developers <slotwise@localhost>
Depends: libc6 (>= ${libc:-2.31}), libgcc-s1, $libssl, passwd, init-system-helpers (>= 1.52)
Suggests: redis-tools
Section: database
Priority: optional
Installed-Size: $(du -sk "$tree" | cut -f 1)
Description: in-memory data server that speaks Redis's protocol
 Slotwise answers as Redis 8 and uses every core of the machine. It persists
 without fork, replicates with Redis at either end and joins Redis Clusters.
END
package=target/slotwise_${version}_$architecture.deb
mkdir -p target
dpkg-deb -Zgzip --root-owner-group --build "$tree" "$package" >/dev/null
echo "$package"

# --- the tarball -----------------------------------------------------------------------------------------------------

# It has the libraries that the programs load, and their loader, so that it runs on every distribution, whatever its own C
# library. A program without any would still load parts of the system's when it looks up a name.
name=slotwise-$version-$architecture
install -d "$work/$name/lib"
libraries=$(ldd "$programs/slotwise" "$programs/slotwise-dump" |
    sed -n -e 's/.*=> \(\/[^ ]*\) .*/\1/p' -e 's/^[[:space:]]*\(\/[^ ]*\) .*/\1/p' | sort -u)
# shellcheck disable=SC2086 # one word per library
set -- $libraries
cp -L "$@" "$work/$name/lib/"
tools/notices.sh "$@" >"$work/$name/THIRD-PARTY-NOTICES"
loader=$(cd "$work/$name/lib" && ls ld-*)
for program in slotwise slotwise-dump; do
    install -m755 "$tree/usr/bin/$program" "$work/$name/lib/$program"
    cat >"$work/$name/$program" <<END
#!/bin/sh
# Runs lib/$program with the libraries beside it.
lib=\$(dirname "\$(readlink -f "\$0")")/lib
exec "\$lib/$loader" --library-path "\$lib" --argv0 "\$0" "\$lib/$program" "\$@"
END
    chmod 755 "$work/$name/$program"
done
ln -s slotwise "$work/$name/slotwise-cli"
ln -s slotwise "$work/$name/slotwise-sentinel"
install -m644 README.md LICENSE config/slotwise.conf deploy/*.service "$work/$name/"
cp -RL docs config deploy "$work/man" "$work/$name/"
tar -C "$work" -czf "target/$name.tar.gz" --owner=0 --group=0 "$name"
echo "target/$name.tar.gz"
