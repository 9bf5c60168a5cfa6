#!/usr/bin/env bash
# Follows docs/operations/production.md on four Debian containers that run systemd, and checks the
# result. The containers have their own network, with a DNS server and an S3 server. The script
# replaces only scp, and the packages from Debian's archive are installed in advance.
# Usage: scripts/test-production.sh BINARY
set -euo pipefail
cd "$(dirname "$0")/.."
[ "$(id -u)" = 0 ] || exec sudo --preserve-env=CARGO_TARGET_DIR,PATH scripts/test-production.sh "$@"

target=$(realpath "${CARGO_TARGET_DIR:-target}")
debian=$target/debian-production
if [ ! -e "$debian" ]; then
    printf '== creating a Debian root file system in %s\n' "$debian" >&2
    rm -rf "$debian.part"
    mmdebstrap --variant=minbase --include=systemd-sysv,dbus,openssl,curl,nftables,haproxy,prometheus,redis-tools \
        bookworm "$debian.part" >"$target/debootstrap.log" 2>&1 || { tail "$target/debootstrap.log" >&2; exit 1; }
    rm -r "$debian.part"/var/lib/apt/lists/* "$debian.part"/etc/systemd/system/multi-user.target.wants/{haproxy,prometheus}.service
    mv "$debian.part" "$debian"
fi
if [ -z "${HAS_OWN_NETWORK:-}" ]; then
    HAS_OWN_NETWORK=1 exec unshare --net --mount scripts/test-production.sh "$@"
fi

work=$(mktemp -d)
declare -A containers
cgroups=()
servers=()
finish() {
    local status=$?
    set +x
    if [ $status != 0 ]; then
        for name in "${!containers[@]}"; do on "$name" journalctl --no-pager --lines 15 >&2 || true; done
    fi
    kill "${containers[@]}" "${servers[@]}" 2>/dev/null || true
    wait
    for cgroup in "${cgroups[@]}"; do find "$cgroup" -depth -type d -delete; done
    rm -rf "$work"
}
trap finish EXIT

# Usage: wait_for DESCRIPTION COMMAND...
wait_for() {
    local deadline=$((SECONDS + 60))
    until "${@:2}" >"$work/last" 2>&1; do
        [ $SECONDS -lt $deadline ] || { echo "timed out waiting for $1: $(cat "$work/last")" >&2; return 1; }
        sleep 0.2
    done
}

# Runs a command in a container. Its init process is the only child of systemd-nspawn.
on() {
    env -i PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test \
        timeout 120 nsenter --target "$(pgrep --parent "${containers[$1]}" --newest)" --all \
        bash -euo pipefail -c "cd /root; ${*:2}"
}

# Prints the commands of the numbered steps of the page.
steps() {
    for step in "$@"; do
        awk -v title="## $step." '/^## / { is_wanted = index($0, title) == 1 } $0 == "```" { is_code = 0 }
            is_code; is_wanted && $0 == "```sh" { is_code = 1; found = 1 } END { exit !found }' docs/operations/production.md
    done
}

# Usage: connect NAME ADDRESS
connect() {
    ip netns add "$1"
    ip link add name "to-$1" master hub up type veth peer name eth0 netns "$1"
    ip -netns "$1" link set lo up
    ip -netns "$1" link set eth0 up
    ip -netns "$1" address add "$2/16" dev eth0
    echo "$2 $1.example.internal" >>"$work/hosts"
}

# Each container needs its own control group, because the services in them have the same names.
boot() {
    local own=() kind hierarchy
    while read -r kind hierarchy; do
        own+=("$hierarchy$(grep -F "$kind" /proc/self/cgroup | cut -d : -f 3)/kvstore-$$-$1")
    done < <(awk '$3 == "cgroup2" { print "::", $2 } $4 ~ /name=systemd/ { print ":name=systemd:", $2 }' /proc/mounts)
    mkdir "${own[@]}" "$work/$1"
    cgroups+=("${own[@]}")
    ln "$work"/*.deb "$work/$1"
    (
        for cgroup in "${own[@]}"; do echo 0 >"$cgroup/cgroup.procs"; done
        exec systemd-nspawn --quiet --register=no --keep-unit --volatile=overlay --console=pipe --machine="$1-$$" \
            --network-namespace-path="/run/netns/$1" --capability=CAP_NET_ADMIN \
            --directory="$debian" --bind="$work/$1:/root" --bind="$work:/machines" --boot
    ) </dev/null >"$work/$1.log" 2>&1 &
    containers[$1]=$!
    wait_for "$1 to boot" on "$1" systemctl is-system-running || { cat "$work/$1.log" >&2; exit 1; }
    on "$1" 'echo nameserver 10.0.0.1 >/etc/resolv.conf'
}

strip -o "$work/kvstore" "$1"
DPKG_DEB_COMPRESSOR_TYPE=none scripts/package.sh "$work/kvstore" "$work" >/dev/null

mkdir -p /run/netns
mount -t tmpfs tmpfs /run/netns
ip link set lo up
ip link add name hub up type bridge
ip address add 10.0.0.1/16 dev hub
connect n1 10.0.0.11
connect n2 10.0.0.12
connect n3 10.0.0.13
connect app 10.0.0.20
connect stranger 10.0.1.20
dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/internal/ --addn-hosts="$work/hosts" 2>"$work/dns.log" &
servers+=($!)
env -i AWS_EC2_METADATA_DISABLED=true TMPDIR="$work" target/packages/moto/bin/python -m moto.server --host=10.0.0.1 --port=9000 \
    >"$work/s3.log" 2>&1 &
servers+=($!)
for machine in n1 n2 n3 app; do boot $machine; done
wait_for "the bucket" on app curl --fail -X PUT http://10.0.0.1:9000/my-bucket

# The application host is also the workstation and the Prometheus host.
# shellcheck disable=SC2016
scp='scp() { local to=${!#}; to=${to#root@}; cp "${@:1:$#-1}" "/machines/${to%%.*}"; }'
on app "$scp; $(steps 1 2)"
for node in n1 n2 n3; do
    echo AWS_ENDPOINT_URL=http://10.0.0.1:9000 >>"$work/$node/cluster.env"
    on $node "$(steps 3 4)"
done
on n1 "$(steps 5 6)"
mv "$work"/n1/*-token "$work/app"
on app "$(steps 7 8)"

set -x
# shellcheck disable=SC2016
redis() { on app 'REDISCLI_AUTH=$(cat app-token) redis-cli -e' "$@"; }
admin() { on n3 "set -a; . /etc/kvstore/kvstore.env; KVSTORE_URL=https://n3.example.internal:8000 kvstore $*"; }
has_result() { on app "curl -sG 127.0.0.1:9090/api/v1/query --data-urlencode 'query=$1' | grep '\"value\"'"; }
[ "$(redis GET hello)" = world ]
[ "$(on app curl -s -o /dev/null -w '%{http_code}' 127.0.0.1:8000/kv-store/v1/kv/hello/)" = 401 ]
for port in 8000 6379; do
    ip netns exec app timeout 2 bash -c "</dev/tcp/10.0.0.11/$port"
    status=0
    ip netns exec stranger timeout 2 bash -c "</dev/tcp/10.0.0.11/$port" || status=$?
    [ $status = 124 ]
done
wait_for "Prometheus to scrape all nodes" has_result 'sum(up) == 3'

# A node returns at another address. The proxy prefers that node, and must find it without a restart.
on n1 systemctl stop kvstore
redis SET hello again
wait_for "an alert" has_result 'ALERTS{alertname="KvstoreNoNodeToSpare"}'
ip -netns n1 address flush dev eth0
ip -netns n1 address add 10.0.0.21/16 dev eth0
sed -i s/10.0.0.11/10.0.0.21/ "$work/hosts"
kill -HUP "${servers[0]}"
on n1 systemctl start kvstore
wait_for "the node to rejoin" admin cluster status --check
on app journalctl --sync
wait_for "the proxy to use the new address" on app "journalctl -u haproxy | grep 'redis/node-1 is UP'"
[ "$(redis GET hello)" = again ]
