#!/usr/bin/env bash
# The linker of the instrumented build in build-portable.sh. rustc asks for the profiler's runtime
# with `-u SYMBOL`, which the linker of cargo-zigbuild understands only as one word.
set -euo pipefail

arguments=()
while [ $# -gt 0 ]; do
    if [ "$1" = -u ]; then
        arguments+=("-u$2")
        shift
    else
        arguments+=("$1")
    fi
    shift
done

host=$(rustc --print host-tuple | tr 'a-z-' 'A-Z_')
linker=CARGO_TARGET_${host}_LINKER
exec "${!linker}" "${arguments[@]}"
