#!/usr/bin/env bash
# Installs the PyPI, npm and conda-forge packages of the tests into target/packages, so that no test
# downloads anything. A set of packages is installed again only if its versions change.
# Usage: scripts/install-packages.sh [lint|system|redis|pythons|queues|generators]
#   lint    the linters and type checkers for `make lint`, and cargo-deny
#   system  the packages for `make test-system`, the tortures and the benchmarks
#   redis   Redis 8 and Valkey for `make test-system` and `make test-redis`, which needs micromamba
#   pythons  the oldest and the newest Python for the client's tests in `make test-system`, which needs micromamba
#   queues  the additional libraries for `make test-queues`, and Traefik, which needs micromamba
#   generators  the client generators for `make test-generators`, and .NET, which needs micromamba
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
tests=$root/crates/kvstore/tests
packages=$root/target/packages
python=$root/scripts/python.sh
pip=("$packages/pip/bin/pip" --quiet --disable-pip-version-check)

# Usage: once NAME INSTALLER FILE [OPTION...]
# Runs the installer in the empty directory NAME. FILE pins the versions.
once() {
    local dir=$packages/$1 stamp
    stamp=$(cat "$3" && declare -f "$2" && echo "$dir $*")
    [ "$stamp" != "$(cat "$dir/stamp" 2>/dev/null)" ] || return 0
    printf '== installing the packages for %s\n' "$1" >&2
    rm -rf "$dir"
    mkdir "$dir"
    (
        cd "$dir"
        "${@:2}"
    )
    echo "$stamp" >"$dir/stamp"
}

# Runs `once` in the background, because an installer mostly waits for the network.
installers=()
start() {
    once "$@" &
    installers+=($!)
}

# All environments share one pip. The wheel lets it build the Python client offline.
shared_pip() {
    "$python" -m venv .
    "${pip[@]}" download --dest wheels "$(grep -o 'flit_core>[^"]*' "$1")"
}

from_pypi() {
    "$python" -m venv --without-pip .
    "${pip[@]}" --python bin/python install --no-compile --requirement "$@"
}

from_npm() {
    cp "$1" "${1%-lock.json}.json" .
    npm ci --silent --ignore-scripts --no-audit --no-fund "${@:2}"
}

from_conda_forge() {
    if ! command -v micromamba >/dev/null; then
        echo "micromamba is missing. Install it from https://mamba.readthedocs.io, then try again." >&2
        return 1
    fi
    micromamba create --quiet --yes --prefix "$PWD/env" --override-channels --channel conda-forge --file "$1" || return
    ln -s env/bin .
}

python_client() {
    from_pypi "$1"
    # The client's tests write no bytecode, so compile the modules that they import.
    bin/python -c 'import aiohttp, fastapi, httptools, httpx, pandas'
}

# Usage: other_python REQUIREMENTS VERSION
# The shared pip may not run on this version, so the environment has its own.
other_python() {
    printf '%s\n' "python=$2" pip >conda.txt
    from_conda_forge conda.txt
    bin/python -m pip --quiet --disable-pip-version-check install --root-user-action ignore \
        --no-warn-script-location --no-compile --no-deps --requirement "$1"
    # The client's tests write no bytecode, so compile the modules that they import.
    bin/python -c 'import fastapi, httptools, httpx, pandas'
}

generators() { PYTHON=$python "$root/examples/generated-clients/install.sh" .; }

next_example() {
    cp "$1" .
    mkdir bin
    ln -s ../node_modules/.bin/{oxlint,tsc} bin
    npm install --silent --no-fund --no-audit --no-save --no-package-lock "${@:2}"
}

cargo_deny() {
    if command -v micromamba >/dev/null && from_conda_forge "$1"; then
        return
    fi
    echo "== compiling cargo-deny, because micromamba is missing or could not install it" >&2
    cargo install --quiet --locked --root "$PWD" "$(sed 's/==/@/' "$1")"
}

# The type checkers share these environments with the tests, because they read the same libraries.
clients_and_linters() {
    start clients-python python_client "$root/clients/python/tests/requirements.txt"
    once generated-clients generators "$root/examples/generated-clients/package.json" \
        "$(cksum <examples/generated-clients/install.sh)"
    once clients-node next_example "$root/examples/next-todos/package.json" oxlint@1.99.0
    start upstash-python from_pypi "$tests/upstash/requirements.txt" --no-deps
}

mkdir -p "$packages"
once pip shared_pip "$root/clients/python/pyproject.toml"
case ${1:-system} in
    lint)
        start cargo-deny cargo_deny "$root/scripts/lint/cargo-deny.txt"
        clients_and_linters
        ;;
    system)
        clients_and_linters
        start moto from_pypi "$root/tools/testkit/src/object_storage/requirements.txt" --no-deps
        start schemathesis from_pypi "$root/scripts/schemathesis-requirements.txt" --no-deps
        start redis-python from_pypi "$tests/redis_programs/requirements.txt" --no-deps
        start redis-node from_npm "$tests/redis_programs/package-lock.json"
        start upstash-node from_npm "$tests/upstash/package-lock.json"
        start queues-python from_pypi "$tests/job_queues/requirements/basic.txt" --no-deps
        start queues-node from_npm "$tests/job_queues/package-lock.json" --omit=dev
        ;;
    redis)
        start redis-8 from_conda_forge "$root/tools/testkit/src/redis-conda.txt"
        start valkey from_conda_forge "$root/tools/testkit/src/valkey-conda.txt"
        ;;
    pythons)
        start python-oldest other_python "$root/clients/python/tests/requirements-oldest.txt" 3.9.23
        start python-newest other_python "$root/clients/python/tests/requirements-newest.txt" 3.15.1
        ;;
    queues)
        start queues-python-extended from_pypi "$tests/job_queues/requirements/extended.txt" --no-deps
        start queues-arq from_pypi "$tests/job_queues/requirements/arq.txt" --no-deps
        start queues-node-extended from_npm "$tests/job_queues/package-lock.json" --include=dev
        start queues-python-streams from_pypi "$tests/job_queues/requirements/streams.txt" --no-deps
        start queues-traefik from_conda_forge "$tests/job_queues/requirements/traefik-conda.txt"
        ;;
    generators)
        tools=$root/examples/generated-clients/simplified/tools
        start dotnet from_conda_forge "$tools/conda.txt"
        start nswag from_npm "$tools/package-lock.json"
        start openapi-generator from_pypi "$tools/requirements.txt" --no-deps
        ;;
    *)
        echo "usage: $0 [lint|system|redis|pythons|queues|generators]" >&2
        exit 2
        ;;
esac
status=0
for installer in "${installers[@]}"; do wait "$installer" || status=$?; done
exit "$status"
