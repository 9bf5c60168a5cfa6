#!/usr/bin/env bash
# Builds all packages and their checksums in target/package, replacing its contents.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=${CARGO_TARGET_DIR:-target}
folder=$target/package

binary=$(scripts/build-portable.sh)
rm -rf "$folder"
scripts/package.sh "$binary" "$folder"
scripts/package-clients.sh "$folder"
# Cargo would reuse an earlier build of a packaged crate with the same version.
rm -rf "$target/crates"
cargo package --locked --allow-dirty --target-dir "$target/crates" --package=kvstore-{text,tls,types,client}
cp "$target"/crates/package/*.crate "$folder"
cd "$folder"
chmod 644 kvstore*
sha256sum kvstore* >SHA256SUMS
