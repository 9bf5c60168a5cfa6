#!/usr/bin/env bash
# Builds the server for Linux with an older glibc than this machine has, and without its libstdc++: zig brings both, and links.
# If llvm-profdata is available, the build uses profile-guided optimization.
# Usage: scripts/build-portable.sh
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$HOME/.cargo/bin:$PATH"

glibc=2.28
zigbuild=0.24.1
zig=0.17.1
target=${CARGO_TARGET_DIR:-target}
venv=$target/zigbuild-$zigbuild-$zig

if [ ! -e "$venv/installed" ]; then
    printf '== installing zig %s into %s\n' "$zig" "$venv" >&2
    rm -rf "$venv"
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check "cargo-zigbuild==$zigbuild" "ziglang==$zig"
    touch "$venv/installed"
fi
PATH=$(realpath "$venv")/bin:$PATH
export PATH

rocksdb=$(scripts/build-rocksdb.sh "$glibc")
host=$(rustc -vV | sed -n 's/^host: //p')
# bindgen reads RocksDB's header with the clang of this system, which can't use the headers of zig. Those of the language suffice.
headers="BINDGEN_EXTRA_CLANG_ARGS_$host=-ffreestanding -I$(clang -print-resource-dir)/include"
binary=$target/$host/dist/kvstore

# The arguments are flags for rustc.
build() {
    local IFS=$'\x1f' flags=()
    [ $# = 0 ] || flags=("CARGO_ENCODED_RUSTFLAGS=$*")
    env "$headers" "${flags[@]}" ROCKSDB_LIB_DIR="$rocksdb" PKG_CONFIG_PATH="$rocksdb" PKG_CONFIG_ALLOW_CROSS=1 \
        cargo zigbuild --profile dist --locked -p kvstore --target "$host.$glibc"
}

# Builds an instrumented server, and trains it unless the profile comes from the same binary.
collect_profile() {
    # The server runs no exit handlers, so its counters are mapped into their file. They must then be
    # relocatable, and values such as the targets of indirect calls cannot be profiled.
    build -Cprofile-generate -Cllvm-args=-runtime-counter-relocation -Cllvm-args=-disable-vp \
        -Clink-arg=-Wl,--gc-sections "-Clinker=$PWD/scripts/link-instrumented.sh"
    if [ -e "$profile" ] && cmp -s "$binary" "$training/kvstore"; then
        return
    fi

    printf '== training the instrumented server\n' >&2
    rm -rf "$training"
    mkdir -p "$training"
    cp "$binary" "$training/kvstore"
    TMPDIR=$training cargo run --release --locked --config .cargo/short-build.toml -p kvstore-bench -- \
        --server "$training/kvstore" --train "$training" >&2
    # A sparse profile omits the functions that never ran, such as those for clusters and PostgreSQL.
    # They are then optimized as usual, instead of for size.
    "$profdata" merge --sparse --output "$profile" "$training"/*.profraw
}

if profdata=$(scripts/find-llvm-profdata.sh); then
    training=$(realpath -m "$target/training")
    profile=$training/kvstore.profdata
    collect_profile
    build "-Cprofile-use=$profile" -Cllvm-args=-disable-vp
else
    printf '== llvm-profdata is missing, so the server will be slower than a released one. Run: rustup component add llvm-tools\n' >&2
    build
fi

# What the binary needs is looked up, not assumed.
newest=$(objdump -T "$binary" | grep -o 'GLIBC_[0-9.]*' | sort -uV | tail -n 1)
if [ "$(printf '%s\n' "GLIBC_$glibc" "$newest" | sort -V | tail -n 1)" != "GLIBC_$glibc" ]; then
    printf '%s needs %s; the limit is GLIBC_%s\n' "$binary" "$newest" "$glibc" >&2
    exit 1
fi
if objdump -p "$binary" | grep 'NEEDED.*libstdc++' >&2; then
    printf '%s needs the libstdc++ of the system\n' "$binary" >&2
    exit 1
fi
printf '%s\n' "$binary"
