#!/usr/bin/env bash
# Builds packaging/Dockerfile with Buildah, and checks that a key survives in the volume from one container
# to the next. It needs root access, but no daemon and no registry, because it creates its own base images.
# Usage: scripts/test-image.sh
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH=$PATH:$HOME/.cargo/bin:/usr/sbin:/sbin

# The Debian system and the Dockerfile's cache mounts stay here for the next run.
folder=$(realpath -m "${CARGO_TARGET_DIR:-target}/image")
debian=$folder/debian
work=$folder/work
export TMPDIR=$folder/tmp BUILDAH_ISOLATION=chroot BUILDAH_FORMAT=docker

say() { printf '== %s\n' "$*" >&2; }

# The images have the names of public ones, so they must stay out of the developer's own storage.
buildah() { command buildah --root "$work/images" --runroot "$work/state" --storage-driver vfs "$@"; }

create_debian() {
    local file
    say "creating a Debian root file system in $debian"
    rm -rf "$debian.part"
    mmdebstrap --quiet --variant=minbase bookworm "$debian.part"

    # Settings that no package owns are the administrator's, such as a proxy.
    for file in /etc/apt/apt.conf.d/*; do
        dpkg-query --search "$file" >/dev/null 2>&1 || cp "$file" "$debian.part/etc/apt/apt.conf.d"
    done
    mv "$debian.part" "$debian"
}

# Creates the images that the Dockerfile's two stages begin with.
create_base_images() {
    local names base
    mapfile -t names < <(awk '$1 == "FROM" { print $2 }' packaging/Dockerfile)

    base=$(buildah from scratch)
    cp -a "$debian/." "$(buildah mount "$base")"
    buildah config --env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$base"
    buildah commit --quiet "$base" "${names[1]}"

    add_rust "$base"
    buildah commit --quiet --rm "$base" "${names[0]}"
}

# Adds this machine's Rust toolchain to a container, with what Cargo needs to reach its registry.
add_rust() {
    local root settings=${CARGO_HOME:-$HOME/.cargo}/config.toml
    root=$(buildah mount "$1")
    cp -a "$(rustc --print sysroot)"/{bin,lib} "$root/usr/local"
    [ ! -e "$settings" ] || install -D "$settings" "$root/usr/local/cargo/config.toml"
    buildah config --env CARGO_HOME=/usr/local/cargo "$1"

    mkdir -p "$root/usr/local/share"
    cp -a /usr/local/share/ca-certificates "$root/usr/local/share"
    buildah run "$1" sh -c 'apt-get update && apt-get install -y --no-install-recommends ca-certificates' >/dev/null
}

# Prints a part of the image's configuration, with one word on each line.
configured() { buildah inspect --type image kvstore | jq -r ".Docker.config | $1"; }

# Runs the image's command in a new container, and waits until its health check passes. Buildah's `run`
# ignores the configured commands, so they are passed to it.
start() {
    local command check
    mapfile -t command < <(configured '.Entrypoint[], .Cmd[]')
    mapfile -t check < <(configured '.Healthcheck.Test[1:][]')

    container=$(buildah from --pull-never kvstore)
    buildah run --volume "$work/volume:$volume" --env KVSTORE_TOKEN=secret "$container" "${command[@]}" &
    runner=$!
    for _ in $(seq 120); do
        buildah run "$container" "${check[@]}" >/dev/null 2>&1 && return
        kill -0 "$runner"
        sleep 0.5
    done
    return 1
}

# This network namespace contains no other server.
server() { pgrep --ns $$ --nslist net --exact kvstore; }

stop() {
    kill -s "$(configured .StopSignal)" "$(server)"
    wait "$runner"
}

request() { curl --fail --silent --show-error --noproxy '*' -H 'Authorization: Bearer secret' "$@"; }

test_containers() {
    local url=http://127.0.0.1:8000/kv-store/v1/kv/greeting/ running
    trap 'if running=$(server); then kill -KILL "$running"; fi; wait' EXIT
    ip link set lo up

    # Like Docker, fill the new volume with the image's directory, which gives it its owner.
    volume=$(configured '.Volumes | keys[]')
    cp -a "$(buildah mount "$(buildah from --pull-never kvstore)")$volume" "$work/volume"

    say "writing a key in the first container"
    start
    [ "$(stat --format %u "/proc/$(server)")" = 10001 ]
    request -X PUT "$url" -H 'Content-Type: text/plain' -d hello >/dev/null
    stop

    say "reading the key in the second container"
    start
    [ "$(request "$url?raw=true")" = hello ]
    [ "$(buildah run "$container" kvstore version -o json | jq -r .commit)" = "$commit" ]
    buildah run "$container" test -s /usr/share/doc/kvstore/THIRD-PARTY-NOTICES
    stop
}

commit=$(git rev-parse --short=8 HEAD)
set -E
trap 'echo "The image test failed at: $BASH_COMMAND" >&2' ERR
if [ "${1:-}" = containers ]; then
    test_containers
    exit
fi

rm -rf "$work"
mkdir -p "$work" "$TMPDIR"
[ -e "$debian" ] || create_debian
create_base_images

say "building the image"
buildah build --pull-never --file packaging/Dockerfile --build-arg "KVSTORE_COMMIT=$commit" --tag kvstore .

# The image listens on every address, and chroot isolation would share this machine's network.
unshare --net scripts/test-image.sh containers
rm -rf "$work"
say "the image works"
