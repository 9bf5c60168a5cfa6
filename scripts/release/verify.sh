#!/usr/bin/env bash
# Installs each package from target/package outside the checkout, and runs its main job.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD
target=$(realpath "${CARGO_TARGET_DIR:-target}")
folder=$target/package
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
commit=$(git rev-parse --short=8 HEAD)

work=$(mktemp -d)
server=
trap '[ -z "$server" ] || kill "$server"; wait; rm -rf "$work"' EXIT
trap 'echo "The release check failed at: $BASH_COMMAND" >&2' ERR
# The caller's settings could point to a real server.
unset "${!KVSTORE_@}" REPLICA_NODES

echo "== checksums, changelog and tag"
(cd "$folder" && sha256sum --check SHA256SUMS)
grep -q "^## $version" CHANGELOG.md
for tag in $(git tag --points-at HEAD "v*"); do [ "$tag" = "v$version" ]; done

# Each file is selected by its version, so a package with another version fails.
echo "== tarball"
cd "$work"
tar -xzf "$folder/kvstore-$version-linux-$(uname -m).tar.gz"
test -s "kvstore-$version/THIRD-PARTY-NOTICES"
PATH=$work/kvstore-$version:$PATH
[ "$(kvstore version -o json | jq -r .commit)" = "$commit" ]
kvstore serve --listen 127.0.0.1:0 >server.log 2>&1 &
server=$!
timeout 60 sh -c 'until grep -q Ctrl-C server.log; do sleep 0.1; done'
KVSTORE_URL=$(sed -n 's|^ *API *\(.*\)/kv-store/v1/$|\1|p' server.log)
export KVSTORE_URL=${KVSTORE_URL:?}
kvstore put clients 0
[ "$(kvstore redis EVAL 'return 6 * 7' 0)" = 42 ]

echo "== JavaScript client"
npm install --prefix . --silent --no-audit --no-fund "$folder/kvstore-client-$version.tgz"
node --input-type=module -e 'import { KvStore } from "@kvstore/client"; await KvStore.fromEnv().increment("clients")'

echo "== Python client"
python3 -m venv python
python/bin/pip install --quiet --disable-pip-version-check "$folder/kvstore_client-$version"-*.whl
python/bin/python -c 'from kvstore_client import KvStore; KvStore.from_env().increment("clients")'
[ "$(kvstore get clients)" = 2 ]

echo "== Rust client"
cargo new --quiet --vcs none example
cat >>example/Cargo.toml <<END
kvstore-client = "$version"
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
[patch.crates-io]
END
for crate in kvstore-{text,tls,types,client}; do
    tar -xzf "$folder/$crate-$version.crate"
    echo "$crate = { path = '../$crate-$version' }" >>example/Cargo.toml
done
awk '/^```$/ { inside = 0 } inside; /^```rust/ { inside = 1 }' "kvstore-client-$version/README.md" >example/src/main.rs
cp "$root/Cargo.lock" example
[ "$(cd example && cargo run --quiet --target-dir "$target/crates")" = "order:1 is paid" ]

echo "== Debian package"
"$root/scripts/test-package.sh" "$folder/kvstore_${version}_"*.deb
echo "kvstore $version ($commit) is ready in $folder"
