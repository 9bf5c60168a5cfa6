#!/usr/bin/env bash
# Installs the generators for run.sh into a folder, unless it already has them.
# Usage: install.sh FOLDER
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1"
cd "$1"
cat "$here"/{package.json,install.sh} | cmp -s - installed && exit

cp "$here/package.json" .
"${PYTHON:-python3}" -m venv python
python/bin/pip install --quiet --disable-pip-version-check --no-compile openapi-python-client==0.29.1
npm install --silent --no-fund --no-audit
cat "$here"/{package.json,install.sh} >installed
