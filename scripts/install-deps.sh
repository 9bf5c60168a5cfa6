#!/usr/bin/env bash
# Installs what building, testing and measuring need from Debian's archive, and only what is missing.
# Usage: scripts/install-deps.sh [build|package|test|lint|system|queues|generators|spreadsheet]
#   build   compilers and libclang: enough for `make run`
#   package the same, and what makes a Debian package
#   test    the build packages and the servers that `make test` starts
#   lint    the build packages and the programs that `make lint` needs
#   system  all of these, and what the other tests and the benchmarks use
#   queues  Laravel's queue and Symfony Messenger, for `make test-queues`
#   generators  a JDK and the libraries of the generated clients, for `make test-generators`
#   spreadsheet  LibreOffice, for `make test-spreadsheet`
set -euo pipefail

what=${1:-build}

packages=(clang libclang-dev libzstd-dev pkg-config g++ make curl ca-certificates)
if [ "$what" = test ] || [ "$what" = system ]; then
    packages+=(postgresql pgbouncer redis-server redis-tools openssl python3 util-linux)
fi
if [ "$what" = package ] || [ "$what" = system ]; then
    packages+=(debhelper dpkg-dev nodejs python3 python3-venv)
fi
if [ "$what" = lint ] || [ "$what" = system ]; then
    packages+=(git python3 python3-venv shellcheck)
fi
if [ "$what" = system ]; then
    packages+=(patroni python3-etcd haproxy nginx etcd-server etcd-client strace e2fsprogs procps
        apt jq prometheus chromium chromium-driver fonts-dejavu-core systemd systemd-container mmdebstrap
        dnsmasq-base iproute2)
    packages+=(php-cli php-redis php-predis php-symfony-cache php-illuminate-cache php-illuminate-redis ruby ruby-redis ruby-activesupport ruby-sidekiq)
fi

if [ "$what" = queues ]; then
    packages=(php-illuminate-queue php-illuminate-events php-symfony-redis-messenger)
fi
if [ "$what" = generators ]; then
    packages=(default-jdk-headless libgoogle-gson-java libokhttp-java libokio-java libjsr305-java
        libgeronimo-annotation-1.3-spec-java)
fi
if [ "$what" = spreadsheet ]; then
    packages=(libreoffice-calc-nogui)
fi
# Some packages of Node.js bring their own npm, and conflict with Debian's.
if [ "$what" = system ] && ! command -v npm >/dev/null; then
    packages+=(npm)
fi

say() { printf '== %s\n' "$*" >&2; }

if ! command -v apt-get >/dev/null; then
    say "this machine has no apt-get; install the equivalents of these Debian packages: ${packages[*]}"
    command -v clang >/dev/null && command -v c++ >/dev/null && command -v curl >/dev/null
else
    as_root=()
    missing=()
    for package in "${packages[@]}"; do
        # ${db:Status-Status} is dpkg's own field, not a variable of this shell.
        # shellcheck disable=SC2016
        status=$(dpkg-query -W -f='${db:Status-Status}' "$package" 2>/dev/null || true)
        [ "$status" = installed ] || missing+=("$package")
    done

    # The example reads the package lists; without them apt-cache prints nothing.
    lists_are_empty() { [ -z "$(apt-cache dumpavail 2>/dev/null | head -c 1)" ]; }

    if [ ${#missing[@]} -gt 0 ] || { [ "$what" = system ] && lists_are_empty; }; then
        if [ "$(id -u)" != 0 ]; then
            command -v sudo >/dev/null || { say "installing needs root or sudo: ${missing[*]}"; exit 1; }
            as_root=(sudo)
        fi
        say "apt-get update"
        "${as_root[@]}" apt-get update -qq
    fi

    if [ ${#missing[@]} -gt 0 ]; then
        say "installing ${missing[*]}"
        # Debian starts a service as it installs it; while this file is there, it does not. Nothing we install is left running.
        policy=/usr/sbin/policy-rc.d
        if [ ! -e "$policy" ]; then
            printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee "$policy" >/dev/null
            "${as_root[@]}" chmod 755 "$policy"
            trap '"${as_root[@]}" rm -f "$policy"' EXIT
        fi
        "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
    fi
fi

if ! command -v cargo >/dev/null && [ ! -x "$HOME/.cargo/bin/cargo" ]; then
    say "Rust is missing: install it from https://rustup.rs, then try again"
    exit 1
fi
