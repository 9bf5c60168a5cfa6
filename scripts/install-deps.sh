#!/usr/bin/env bash
# Checks the prerequisites of a Make target, and installs the missing ones from Debian's archive. It
# accepts programs that are on the PATH, and leaves no service of a new package enabled.
# Usage: scripts/install-deps.sh [build|container|package|test|lint|system|queues|generators|spreadsheet|image]
#   build   compilers and libclang: enough for `make run`
#   container  the same, and Python: enough for packaging/Dockerfile
#   package the build packages, and what makes a Debian package and the clients' packages
#   test    the build packages and the servers that `make test` starts
#   lint    the build packages and the programs that `make lint` needs
#   system  all of these, and what the other tests and the benchmarks use
#   queues  Laravel's queue and Symfony Messenger, for `make test-queues`
#   generators  a JDK and the libraries of the generated clients, for `make test-generators`
#   spreadsheet  LibreOffice, for `make test-spreadsheet`
#   image   Buildah and what makes its base images, for `make test-image`
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH=$PATH:$HOME/.cargo/bin:/usr/sbin:/sbin

say() { printf '== %s\n' "$*" >&2; }
fail() { printf '%s\n' "$*" >&2 && exit 1; }

# Each entry is a Debian package, followed by the programs that it must provide. Only dpkg can tell
# whether a package without programs is installed, unless `is_present` has a check for it.
build=(clang:clang:clang++ libclang-dev libzstd-dev pkg-config:pkg-config g++:cc:c++ binutils:ar make:make
    curl:curl util-linux:flock)
test=(postgresql pgbouncer:pgbouncer redis-server:redis-server redis-tools:redis-cli openssl:openssl python3
    util-linux:setpriv git:git)
package=(debhelper dpkg-dev python3 python3-venv)
lint=(git:git python3 python3-venv shellcheck:shellcheck)
system=(patroni python3-etcd haproxy:haproxy nginx:nginx etcd-server:etcd etcd-client:etcdctl strace:strace
    e2fsprogs:mkfs.ext4 procps:pgrep apt jq:jq prometheus:prometheus:promtool chromium:chromium
    chromium-driver:chromedriver fonts-dejavu-core systemd systemd-container:systemd-nspawn
    mmdebstrap:mmdebstrap dnsmasq-base:dnsmasq iproute2:ip php-cli php-redis php-predis php-symfony-cache
    php-illuminate-cache php-illuminate-redis ruby ruby-redis ruby-activesupport ruby-sidekiq)

what=${1:-build}
case $what in
    build) needed=("${build[@]}") ;;
    container) needed=("${build[@]}" python3) ;;
    package) needed=("${build[@]}" "${package[@]}") ;;
    test) needed=("${build[@]}" "${test[@]}") ;;
    lint) needed=("${build[@]}" "${lint[@]}") ;;
    system) needed=("${build[@]}" "${test[@]}" "${package[@]}" "${lint[@]}" "${system[@]}") ;;
    queues) needed=(php-illuminate-queue php-illuminate-events php-symfony-redis-messenger) ;;
    generators)
        needed=(default-jdk-headless:javac libgoogle-gson-java libokhttp-java libokio-java libjsr305-java
            libgeronimo-annotation-1.3-spec-java)
        ;;
    spreadsheet) needed=(libreoffice-calc-nogui) ;;
    image) needed=(buildah:buildah mmdebstrap:mmdebstrap iproute2:ip jq:jq curl:curl procps:pgrep) ;;
    *) fail "usage: $0 [build|container|package|test|lint|system|queues|generators|spreadsheet|image]" ;;
esac

has() { command -v "$1" >/dev/null; }
exists() { compgen -G "$1" >/dev/null; }

is_present() {
    local programs=${1#*:} program
    case $1 in
        *:*) for program in ${programs//:/ }; do has "$program" || return 1; done ;;
        libclang-dev)
            exists "${LIBCLANG_PATH:-/usr/lib64}/libclang.so*" || exists '/usr/lib/libclang.so*' ||
                exists '/usr/lib/llvm-*/lib/libclang.so'
            ;;
        libzstd-dev) [ -f "$(clang -print-file-name=libzstd.a)" ] && pkg-config --exists libzstd ;;
        postgresql) exists '/usr/lib/postgresql/*/bin/initdb' || { has initdb && has postgres && has psql; } ;;
        python3) scripts/python.sh -c '' ;;
        python3-venv) scripts/python.sh -c 'import ensurepip' ;;
        *) dpkg-query --status "$1" | grep -qx 'Status: .* installed' ;;
    esac
}

list_missing() {
    local entry
    for entry in "${needed[@]}"; do
        is_present "$entry" 2>/dev/null || echo "${entry%%:*}"
    done | sort -u
}

describe() {
    sed -e 's/^python3$/& (3.11 or later)/' -e 's/^libzstd-dev$/& (with libzstd.a)/' <<<"$1" | paste -sd ' '
}

installed_packages() {
    dpkg-query --show --showformat='${db:Status-Status} ${Package}\n' | sed -nE '/^(not-installed|config-files) /!s/.* //p' | sort -u
}

postgres_clusters() { compgen -G '/etc/postgresql/*/*/start.conf' | sort || true; }

# Debian enables a service when it installs it. Redis would then take port 6379 after a reboot.
disable_services_of() {
    local file
    for file in $(dpkg-query --listfiles "$@" | grep -E '/systemd/system/[^/]+\.[a-z]+$|^/etc/init\.d/.'); do
        if [[ $file == /etc/init.d/* ]]; then
            "${as_root[@]}" update-rc.d "${file##*/}" disable >/dev/null 2>&1 || true
        elif [ -f "$file" ] && [ -d /etc/systemd/system ]; then
            "${as_root[@]}" find /etc/systemd/system -lname "*/systemd/system/${file##*/}" -delete
        fi
    done
}

finish_installation() {
    local new cluster
    [ -z "$policy" ] || "${as_root[@]}" rm -f "$policy"
    mapfile -t new < <(comm -13 <(echo "$before") <(installed_packages))
    [ ${#new[@]} = 0 ] || disable_services_of "${new[@]}"
    # An existing PostgreSQL service would start the cluster that a new server package creates.
    for cluster in $(comm -13 <(echo "$clusters") <(postgres_clusters)); do
        echo manual | "${as_root[@]}" tee "$cluster" >/dev/null
    done
}

install() {
    say "installing $*"
    before=$(installed_packages) clusters=$(postgres_clusters) policy=
    trap finish_installation EXIT
    # With this trap, the shell waits for apt-get before it exits.
    trap 'exit 1' HUP INT TERM
    # While this file exists, Debian neither starts nor restarts a service.
    if [ ! -e /usr/sbin/policy-rc.d ]; then
        policy=/usr/sbin/policy-rc.d
        printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee "$policy" >/dev/null
        "${as_root[@]}" chmod 755 "$policy"
    fi
    "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \
        apt-get install -y -qq --no-install-recommends --no-upgrade --no-remove "$@" >/dev/null
}

case $(uname -sm) in
    'Linux x86_64' | 'Linux aarch64') ;;
    *) fail "kvstore needs Linux on x86-64 or ARM64, but this is $(uname -sm). Use the container image (packaging/README.md)." ;;
esac

rust=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
found=$(rustc --version 2>/dev/null | cut -d ' ' -f 2 || true)
if ! has cargo || ! printf '%s\n' "$rust" "$found" | sort -CV; then
    fail "kvstore needs Rust $rust or later, but found ${found:-none}. Install it from https://rustup.rs, or run: rustup update"
fi
if [ "$what" = lint ] && ! { cargo clippy --version && cargo fmt --version; } >/dev/null 2>&1; then
    fail "Clippy or rustfmt is missing. Run: rustup component add clippy rustfmt"
fi

if [[ $what == package || $what == lint || $what == system ]]; then
    node=26
    found=$(node --version 2>/dev/null || true)
    if ! has npm || ! printf '%s\n' "v$node" "${found:-v0}" | sort -CV; then
        fail "This target needs Node.js $node or later with npm, but found ${found:-none}. Debian's package is too old, so install it from https://nodejs.org."
    fi
fi

as_root=()
[ "$(id -u)" = 0 ] || as_root=(sudo)
missing=$(list_missing)
if [ -n "$missing" ] && ! { has apt-get && "${as_root[@]}" true; }; then
    fail "These Debian packages or their equivalents are missing, and installing them needs apt-get and root access: $(describe "$missing")"
fi

# Installing a package again would not make it newer.
if grep -qx python3 <<<"$missing" && installed_packages | grep -x python3 >/dev/null; then
    fail "This system's version is too old. Put a newer one on the PATH: $(describe python3)"
fi

# An example reads the package lists. Without them, apt-cache prints nothing.
if [ -n "$missing" ] || { [ "$what" = system ] && [ -z "$(apt-cache dumpavail 2>/dev/null | head -c 1)" ]; }; then
    say "apt-get update"
    "${as_root[@]}" apt-get update -qq
fi
if [ -n "$missing" ]; then
    mapfile -t packages <<<"$missing"
    install "${packages[@]}"
    missing=$(list_missing)
    [ -z "$missing" ] || fail "This system's packages are too old or incomplete. Install these yourself: $(describe "$missing")"
fi
