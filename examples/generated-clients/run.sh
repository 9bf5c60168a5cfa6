#!/usr/bin/env bash
# Generates three clients from the OpenAPI document of a server that runs, checks their types, and uses each.
# Usage: run.sh [FOLDER]
#   FOLDER       where the generators are installed and the clients written; without it, a new one
#   KVSTORE_URL  the server; http://127.0.0.1:8000 without it. It must not ask for a token.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
export KVSTORE_URL=${KVSTORE_URL:-http://127.0.0.1:8000}
folder=${1:-$(mktemp -d)}

"$here/install.sh" "$folder"
cp "$here"/*.{json,js,ts,py} "$folder"
cd "$folder"
export PATH=$PWD/python/bin:$PWD/node_modules/.bin:$PATH

rm -rf generated
mkdir generated
curl --silent --show-error --fail --output generated/schema.json "$KVSTORE_URL/kv-store/schema/"
openapi-typescript generated/schema.json --output generated/schema.ts >/dev/null
openapi-ts --silent --no-log-file
# It says that it leaves out the backup, which is an archive.
openapi-python-client generate --path generated/schema.json --output-path generated/kvstore_client --meta none >/dev/null 2>&1

tsc
for program in types.ts functions.ts; do
    echo "== $program"
    node "$program"
done
echo "== modules.py"
python modules.py
