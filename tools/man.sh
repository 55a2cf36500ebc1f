#!/bin/sh
# Writes the man pages from the templates in deploy/man.
#
#   tools/man.sh PROGRAMS VERSION OUT      PROGRAMS is the directory with slotwise and slotwise-dump
#
# A line @HELP@ becomes the --help of the program and of each subcommand, so that the pages list the options of this build.
set -eu
programs=$(cd "${1:?usage: tools/man.sh PROGRAMS VERSION OUT}" && pwd) version=$2 out=$3

work=$(mktemp -d "${TMPDIR:-/tmp}/slotwise-man.XXXXXX")
trap 'rm -rf "$work"' EXIT
ln -s "$programs/slotwise" "$work/slotwise-cli"
ln -s "$programs/slotwise-dump" "$work/slotwise-dump"

# help_as_roff COMMAND...: its --help, with each option's description below the option so that the text can wrap.
help_as_roff() {
    text=$("$@" --help)
    printf '%s\n' "$text" | sed -e 's/\\/\\e/g' -e 's/-/\\-/g' | awk '
        /^ *$/ { next }
        /^          / { sub(/^ +/, ""); print "\\&" $0; next }
        /^  / {
            sub(/^ +/, "")
            split($0, columns, /  +/)
            print ".TP\n\\fB" columns[1] "\\fR"
            for (column = 2; column in columns; column++) print "\\&" columns[column]
            next
        }
        { print ".PP\n\\&" $0 }'
}

mkdir -p "$out"
for template in "$(dirname "$0")"/../deploy/man/*.1; do
    page=${template##*/}
    program=$work/${page%.1}
    : >"$work/help"
    if grep -qx @HELP@ "$template"; then
        help_as_roff "$program" >"$work/help"
        for subcommand in $("$program" --help | awk '/^Commands:/ { on = 1; next } /^$/ { on = 0 } on && /^  [a-z]/ && $1 != "help" { print $1 }'); do
            echo ".SS $subcommand"
            help_as_roff "$program" "$subcommand"
        done >>"$work/help"
    fi
    sed -e "s/@VERSION@/$version/" -e "/^@HELP@$/{r $work/help" -e 'd;}' "$template" >"$out/$page"
done
