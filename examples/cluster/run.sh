#!/usr/bin/env bash
# Three kvstore nodes that hold one store together, and HAProxy or nginx before them.
# Usage: run.sh up [haproxy | nginx] | restart NODE | down | clean
set -euo pipefail
default_work=${TMPDIR:-/tmp}/kvstore-example-cluster
default_port=8400
here=$(cd "$(dirname "$0")" && pwd)
. "$here/../common.sh"

node_1=$((port_base + 1)) node_2=$((port_base + 2)) node_3=$((port_base + 3))
export REPLICA_NODES=127.0.0.1:$node_1,127.0.0.1:$node_2,127.0.0.1:$node_3

# start_member NAME PORT: one node, with data of its own.
start_member() {
    find_kvstore
    spawn "$1" "$kvstore" serve --listen "127.0.0.1:$2" --redis-listen "$(redis_address "$2")" --data-dir "$work/$1"
}

up() {
    mkdir -p "$work"
    start_member node-1 "$node_1"
    start_member node-2 "$node_2"
    start_member node-3 "$node_3"
    for port in "$node_1" "$node_2" "$node_3"; do
        wait_for "the node on port $port" 60 answers "http://127.0.0.1:$port/kv-store/v1/kv/?limit=1"
    done
    "start_$1" "$port_base" "$node_1" "$node_2" "$node_3"
    say "$1 on http://127.0.0.1:$port_base, the nodes behind it on ports $node_1, $node_2 and $node_3"
}

# restart NAME PORT: a planned restart. The node hands the lead over, if it has it. HAProxy learns of it by /readyz; nginx is told.
restart() {
    if running nginx; then take_out "$2"; fi
    end "$1"
    start_member "$1" "$2"
    ready "$2"
    if running nginx; then take_in "$2"; fi
}

case ${1:-} in
up)
    case ${2:-haproxy} in
    haproxy | nginx) up "${2:-haproxy}" ;;
    *) die "there are haproxy and nginx" ;;
    esac
    ;;
restart)
    case ${2:-} in
    node-1) restart node-1 "$node_1" ;;
    node-2) restart node-2 "$node_2" ;;
    node-3) restart node-3 "$node_3" ;;
    *) die "there are node-1, node-2 and node-3" ;;
    esac
    ;;
down) end_all haproxy nginx node-1 node-2 node-3 ;;
clean) end_all haproxy nginx node-1 node-2 node-3; rm -rf -- "$work" ;;
*) die "usage: $0 up [haproxy | nginx] | restart node-1 | restart node-2 | restart node-3 | down | clean" ;;
esac
