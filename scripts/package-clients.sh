#!/usr/bin/env bash
# Packs the clients: a tarball for npm, and a wheel for pip.
# Usage: scripts/package-clients.sh FOLDER
set -euo pipefail

mkdir -p "$1"
folder=$(realpath "$1")
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# npm is not needed for it: its tarballs are such a folder.
mkdir "$work/package"
cp clients/js/{package.json,README.md,LICENSE,build.mjs,*.js,*.d.ts} "$work/package"
node "$work/package/build.mjs"
version=$(sed -n 's/^  "version": "\(.*\)",$/\1/p' clients/js/package.json)
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime=@0 -cf - package | gzip -9n >"$folder/kvstore-client-$version.tgz"

cp -r clients/python "$work"
python3 -m venv "$work/venv"
"$work/venv/bin/pip" wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$folder" "$work/python"

ls -s --block-size=1 "$folder"/kvstore[-_]client-*
