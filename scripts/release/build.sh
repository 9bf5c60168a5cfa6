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
# Cargo leaves its working files beside the crates, so it gets another directory.
rm -rf "$target/crates/package"
cargo package --locked --allow-dirty --target-dir "$target/crates" --package=kvstore-{text,tls,types,client}
cp "$target"/crates/package/*.crate "$folder"
cd "$folder"
sha256sum kvstore* >SHA256SUMS
