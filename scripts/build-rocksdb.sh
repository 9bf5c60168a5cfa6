#!/usr/bin/env bash
# Compiles RocksDB and Luau once for this machine, apart from Cargo's profiles and target folders. .cargo/config.toml includes the
# settings that link them. The sources are those of the crates librocksdb-sys and luau0-src, at the versions that Cargo.lock names.
#
# Usage: scripts/build-rocksdb.sh [GLIBC]
#   GLIBC  the version of glibc to compile for, with zig, in place of that of this machine; then the library's folder is printed
#
# Many files are compiled as one translation unit: each of them alone would spend most of its time on the same headers.
set -euo pipefail
shopt -s extglob
cd "$(dirname "$0")/.."
export PATH="$HOME/.cargo/bin:$PATH"

unit_bytes=1300000
cache=${XDG_CACHE_HOME:-$HOME/.cache}/kvstore/rocksdb
arch=$(uname -m)

say() { printf '== %s\n' "$*" >&2; }

version=$(grep -A1 '^name = "librocksdb-sys"$' Cargo.lock | sed -n 's/^version = ".*+\(.*\)"$/\1/p')
luau_version=$(grep -A1 '^name = "luau0-src"$' Cargo.lock | sed -n 's/^version = ".*+\(.*\)"$/\1/p')
# What the library is made of. Another set of features or flags is another name, so that no build links a library of before.
name=rocksdb-$version-lz4-zstd-O2-crc-nodtors-$luau_version
named=$(sed -n 's|.*path = "made-by-make-deps/\([^/]*\)/config.toml".*|\1|p' .cargo/config.toml)
if [ "$named" != "$name" ]; then
    say "Cargo.lock and scripts/build-rocksdb.sh require $name, but .cargo/config.toml has $named; update .cargo/config.toml"
    exit 1
fi

mkdir -p "$cache/$arch"
ln -sfn "$cache/$arch" .cargo/made-by-make-deps
compiler=(clang++)
if [ $# -gt 0 ]; then
    name+=-glibc$1
    compiler=(python-zig c++ -target "$arch-linux-gnu.$1" -idirafter /usr/include)
    printf '%s\n' "$cache/$arch/$name"
fi
built=$cache/$arch/$name

# Two checkouts may want it at once: the second one waits, and finds it done.
exec 9>"$cache/$arch/lock"
flock 9
[ -e "$built/config.toml" ] && exit 0

host=$(rustc -vV | sed -n 's/^host: //p')
manifests=$(cargo metadata --format-version 1 --locked --filter-platform "$host" | grep -o '"manifest_path":"[^"]*"' | cut -d '"' -f 4)
source_of() { dirname "$(grep "/$1-[0-9][^/]*/Cargo.toml$" <<<"$manifests")"; }
rocksdb=$(source_of librocksdb-sys)
lz4=$(source_of lz4-sys)
luau=$(source_of luau0-src)/luau

work=$(mktemp -d "$cache/$arch/building.XXXXXX")
trap 'rm -rf "$work"' EXIT

flags=(-c -O2 -std=c++20 -fPIC -ffunction-sections -fdata-sections -w -include cstdint
    -DNDEBUG -DLZ4 -DZSTD -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION
    -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
    -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
    "-I$rocksdb" "-I$rocksdb/rocksdb" "-I$rocksdb/rocksdb/include" "-I$lz4/liblz4/lib")
# A thread that is still closing a database when the process exits would abort it if RocksDB's static objects were destroyed.
flags+=(-fno-c++-static-destructors)
# The processor computes RocksDB's checksums.
case $arch in
    x86_64) flags+=(-msse4.2 -mpclmul) ;;
    aarch64) flags+=(-march=armv8-a+crc+crypto) ;;
esac

# Luau gets the definitions of its crate's build script.
flags+=(-DLUAI_MAXCSTACK=1000000 -DLUA_VECTOR_SIZE=3 '-DLUA_API=extern "C"' '-DLUACODE_API=extern "C"')
for directory in "$luau"/*/include "$luau/VM/src"; do flags+=("-I$directory"); done

# The server uses none of these features. If it starts to, the linker reports an undefined symbol.
unused='^(tools/|test_util/|db/(experimental|repair|db_impl/db_impl_follower)|env/fs_on_demand|table/(adaptive|sst_file_(dumper|reader))'
unused+='|utilities/(agg_merge|backup|blob_db|cache_dump|cassandra|env_mirror|fault_injection|option_change|persistent_cache'
unused+='|secondary_index|simulator_cache|sorted_run_builder|transactions/(lock|optimistic|pessimistic|transaction_|write_)))'

# The crate brings a build_version.cc of its own. Units are cut by length, and the longest are begun first, so that no processor is left
# without work at the end.
grep -Ev -e "$unused" -e '^util/build_version.cc$' "$rocksdb/rocksdb_lib_sources.txt" | (cd "$rocksdb/rocksdb" && xargs stat -c '%s/%n') |
    awk -F/ -v work="$work" -v most="$unit_bytes" \
        '{ folder = $2 ~ /^(db|table|utilities)$/ ? $2 : "others"; unit = work "/" folder "-" int(bytes[folder] / most) ".cc"
           bytes[folder] += $1; length_of[unit] += $1; sub(/^[0-9]+/, "rocksdb"); print "#include \"" $0 "\"" >unit }
         END { for (unit in length_of) print length_of[unit], unit }' | sort -rn | cut -d ' ' -f 2 >"$work/units"
cp "$rocksdb/build_version.cc" "$work"
printf '%s\n' "$work/build_version.cc" >>"$work/units"
# Two files of Luau's virtual machine define the same name, so lveclib.cpp is in another unit.
luau_unit() {
    printf '#include "%s"\n' "${@:2}" | grep -Ev 'PrettyPrinter|BytecodeGraph|Sccp' >"$work/luau-$1.cc"
    printf '%s\n' "$work/luau-$1.cc" >>"$work/units"
}
luau_unit compiler "$luau"/{Common,Ast,Bytecode,Compiler}/src/*.cpp
luau_unit require "$luau"/{Config,Require}/src/*.cpp
luau_unit vm "$luau"/VM/src/!(lveclib).cpp
luau_unit extras "$luau"/{Custom/src/*,VM/src/lveclib}.cpp

say "compiling RocksDB $version and Luau, once for this machine: 3 to 7 minutes on 2 cores; this machine has $(nproc)"
started=$SECONDS
compile() {
    "${@:2}" "$1" -o "${1%.cc}.o" || exit 255
    printf '   %s of %s parts compiled\n' "$(find "$(dirname "$1")" -name '*.o' | wc -l)" "$parts" >&2
}
export -f compile
parts=$(wc -l <"$work/units") xargs -P "$(nproc)" -I UNIT bash -c 'compile "$@"' compile UNIT "${compiler[@]}" "${flags[@]}" <"$work/units"

ar crs "$work/libluau.a" "$work"/luau-*.o
rm "$work"/luau-*.o
ar crs "$work/librocksdb.a" "$work"/*.o
rm "$work"/*.o "$work"/*.cc "$work/units"

# zstd is Debian's, linked statically: pkg-config gives static libraries only from folders that are not the system's.
cp "$(clang -print-file-name=libzstd.a)" "$work"
cat >"$work/libzstd.pc" <<END
Name: zstd
Description: zstd of this system, for static linking
Version: $(pkg-config --modversion libzstd)
Libs: -L$built -lzstd
END

cat >"$work/config.toml" <<END
[env]
ROCKSDB_LIB_DIR = { value = "$built" }
ROCKSDB_STATIC = "1"
PKG_CONFIG_PATH = { value = "$built" }
LIBRARY_PATH = { value = "$built" }
ZSTD_SYS_USE_PKG_CONFIG = "1"

# This replaces the build script of mlua-sys, which would compile Luau again for each profile.
[target.$host.lua]
rustc-link-lib = ["static:-bundle=luau", "stdc++"]
END

chmod 755 "$work"
rm -rf "$built"
mv "$work" "$built"
say "RocksDB and Luau are compiled, in $((SECONDS - started)) s: $built"
