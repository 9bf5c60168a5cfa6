#!/usr/bin/env bash
# Packs a binary that is built, with its manual pages, completions and systemd unit, as a Debian package and as a tarball.
# Usage: scripts/package.sh BINARY FOLDER [VERSION]
#   VERSION  that of the binary, if it is not given
set -euo pipefail
cd "$(dirname "$0")/.."

binary=$(realpath "$1")
mkdir -p "$2"
folder=$(realpath "$2")
version=${3:-$("$binary" --version | cut -d ' ' -f 2)}

GLIBC=$(objdump -T "$binary" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -n 1 | cut -d _ -f 2)
export GLIBC

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/kvstore-$version
mkdir -p "$tree/completions"
cp "$binary" "$tree/kvstore"
cp LICENSE packaging/kvstore.service packaging/kvstore.env packaging/kvstore.sysusers "$tree"
python3 -B scripts/release/notices.py >"$tree/THIRD-PARTY-NOTICES"
"$binary" man "$tree/man" >/dev/null
"$binary" completions bash >"$tree/completions/kvstore"
"$binary" completions zsh >"$tree/completions/_kvstore"
"$binary" completions fish >"$tree/completions/kvstore.fish"
# The manual keeps its layout, so that its relative links work.
mkdir "$tree/doc"
cp --parents ./*.md docs/*.{md,png,svg} docs/*/*.md {packaging,examples,clients,clients/{js,python},crates/client}/README.md \
    examples/*/*.{cfg,conf,json,md,yaml,yml} "$tree/doc"

tar -C "$work" --owner 0 --group 0 -czf "$folder/kvstore-$version-linux-$(uname -m).tar.gz" "kvstore-$version"

cp -r packaging/debian "$tree"
mv "$tree/kvstore.service" "$tree/kvstore.sysusers" "$tree/debian"
maintainer=$(sed -n 's/^Maintainer: //p' packaging/debian/control)
printf 'kvstore (%s) unstable; urgency=medium\n\n  * See CHANGELOG.md in this directory for the changes.\n\n -- %s  %s\n' \
    "$version" "$maintainer" "$(date -R)" >"$tree/debian/changelog"
(cd "$tree" && DEB_BUILD_OPTIONS=noautodbgsym dpkg-buildpackage --build=binary --no-sign >"$work/log" 2>&1) || { cat "$work/log" >&2; exit 1; }
mv "$work"/kvstore_*.deb "$folder"
ls -sh "$folder"
