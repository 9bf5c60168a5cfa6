#!/usr/bin/env bash
# Makes FOLDER a copy of examples/next-todos with the client installed as npm packs it.
# scripts/install-packages.sh has put the example's dependencies there.
# Usage: install.sh FOLDER
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
client=$here/../..
example=$client/../../examples/next-todos

cd "$1"
export PATH=$PWD/bin:$PATH
rm -rf app .next client node_modules/@kvstore
cp -r "$example"/{app,*.json,*.mjs} .

cp -r "$client" client
mkdir -p app/relative node_modules/@kvstore/client
(cd client && npm pack --silent >/dev/null)
tar -xzf client/kvstore-client-*.tgz -C node_modules/@kvstore/client --strip-components 1
cp "$here/relative.tsx" app/relative/page.tsx
cp "$here/types.mts" types.mts
cp "$here/types.mts" types.cts
