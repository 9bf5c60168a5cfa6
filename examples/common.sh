# Shared by the examples that start several servers: sourced, not run.
# An example keeps everything under one folder, $work: a log, a process id and the data of each server. `down` ends what `up` started.
# shellcheck shell=bash
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

say() { printf '== %s\n' "$*"; }
die() { printf '%s\n' "$*" >&2; exit 2; }

# The folder; an example sets the default before it sources this file.
work=${EXAMPLE_DIR:-$default_work}

# The first port; an example counts up from there.
port_base=${EXAMPLE_PORT:-$default_port}

kvstore=${KVSTORE:-${CARGO_TARGET_DIR:-$root/target}/release/kvstore}

# PostgreSQL, and Patroni with it, refuse to run as root: root runs them as the user of Debian's package.
as_postgres=()
if [ "$(id -u)" = 0 ]; then
    as_postgres=(setpriv --reuid=postgres --regid=postgres --init-groups --)
fi

pg_bin() {
    local newest
    newest=$(printf '%s\n' /usr/lib/postgresql/*/bin | sort -V | tail -n 1)
    [ -x "$newest/postgres" ] || die "PostgreSQL is missing: scripts/install-deps.sh system installs what the examples need"
    printf '%s\n' "$newest"
}

# spawn NAME COMMAND...: starts a server in the background, in a process group of its own.
spawn() {
    local name=$1
    shift
    mkdir -p "$work/run" "$work/log"
    setsid "$@" >>"$work/log/$name.log" 2>&1 </dev/null &
    echo $! >"$work/run/$name.pid"
}

running() { [ -f "$work/run/$1.pid" ] && kill -0 "$(cat "$work/run/$1.pid")" 2>/dev/null; }

# end NAME [SIGNAL]: ends a server, and waits for it. A whole group is killed by KILL, so that nothing of it lives on.
end() {
    local name=$1 signal=${2:-TERM} pid deadline=$((SECONDS + 40))
    running "$name" || { rm -f "$work/run/$name.pid"; return 0; }
    pid=$(cat "$work/run/$name.pid")
    if [ "$signal" = KILL ]; then kill -KILL -- "-$pid" 2>/dev/null || true; else kill -s "$signal" "$pid" 2>/dev/null || true; fi
    while kill -0 "$pid" 2>/dev/null; do
        if [ $SECONDS -ge $deadline ]; then
            say "$name did not exit, so it is being killed"
            kill -KILL -- "-$pid" 2>/dev/null || true
            deadline=$((SECONDS + 40))
        fi
        sleep 0.1
    done
    rm -f "$work/run/$name.pid"
}

# wait_for WHAT SECONDS COMMAND...: repeats the command until it succeeds.
wait_for() {
    local what=$1 deadline=$((SECONDS + $2))
    shift 2
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $deadline ] || { say "timed out waiting for $what; the logs are in $work/log"; return 1; }
        sleep 0.1
    done
}

# answers URL: whether it answers 200.
answers() { [ "$(curl -s -o /dev/null -m 2 -w '%{http_code}' "$1")" = 200 ]; }

find_kvstore() { [ -x "$kvstore" ] || kvstore=$(command -v kvstore) || die "build kvstore first: make build"; }

# start_node NAME PORT: one stateless kvstore; the caller sets KVSTORE_DATABASE_URL, and REDIS_URL where there is a cache.
start_node() {
    find_kvstore
    spawn "$1" "$kvstore" serve --storage postgres --listen "127.0.0.1:$2" ${with_redis:+--redis-listen "$(redis_address "$2")"}
}

# redis_address PORT: prints the Redis address of the node or proxy that has this HTTP port.
redis_address() { echo "127.0.0.1:$(($1 + 10))"; }

# start_haproxy PORT NODE_1 NODE_2 [NODE_3]: starts HAProxy in front of the nodes on these ports.
start_haproxy() {
    local number addresses=("FRONT=127.0.0.1:$1" "REDIS_FRONT=$(redis_address "$1")") ports=("$@")
    for ((number = 1; number < $#; number++)); do
        addresses+=("NODE_$number=127.0.0.1:${ports[number]}" "REDIS_$number=$(redis_address "${ports[number]}")")
    done
    spawn haproxy env "${addresses[@]}" haproxy -db -f "$root/examples/haproxy/haproxy.cfg"
    wait_for "HAProxy and a node behind it" 60 answers "http://127.0.0.1:$1/readyz"
}

# ready PORT...: waits until each of these nodes serves. Before that a proxy would answer 502 for it.
ready() {
    local port
    for port in "$@"; do wait_for "the node on port $port" 60 answers "http://127.0.0.1:$port/readyz"; done
}

# restart_node NAME PORT: a planned restart. Where something asks the node for its /readyz, the stop gives it time to leave.
restart_node() {
    end "$1"
    start_node "$1" "$2"
    ready "$2"
}

# start_nginx PORT NODE_1 NODE_2 [NODE_3]: nginx before the nodes on these ports.
start_nginx() {
    mkdir -p "$work/nginx"
    # nginx reads no environment: the ports are written into a copy.
    sed -e "s/127.0.0.1:8000/127.0.0.1:$1/" -e "s/127.0.0.1:8001/127.0.0.1:$2/" -e "s/127.0.0.1:8002/127.0.0.1:$3/" \
        ${4:+-e "s/# \(server 127.0.0.1:\)8003/\1$4/"} "$root/examples/nginx/nginx.conf" >"$work/nginx/nginx.conf"
    spawn nginx nginx -p "$work/nginx" -e stderr -c nginx.conf -g 'daemon off;'
    wait_for "nginx and a node behind it" 60 answers "http://127.0.0.1:$1/readyz"
}

# take_out PORT, take_in PORT: whether nginx sends requests to a node. The workers that knew it otherwise end with their last request, and
# close the connections that they keep to clients: these ask again (nginx from 1.27.4 on has keepalive_min_timeout against it).
take_out() { sed -i "s/127.0.0.1:$1 /&down /" "$work/nginx/nginx.conf"; reload_nginx; }
take_in() { sed -i "s/127.0.0.1:$1 down /127.0.0.1:$1 /" "$work/nginx/nginx.conf"; reload_nginx; }

# Streams of changes have no end: after ten seconds the workers that are left have nothing else.
reload_nginx() {
    local master workers deadline=$((SECONDS + 10))
    master=$(cat "$work/run/nginx.pid")
    workers=$(pgrep -d , -P "$master")
    kill -HUP "$master"
    while [ $SECONDS -lt $deadline ] && ps -o pid= -p "$workers" >/dev/null; do sleep 0.1; done
}

# start_postgres PORT: one PostgreSQL with the database kvstore, which every local user may use.
start_postgres() {
    local port=$1 bin
    bin=$(pg_bin)
    if [ ! -d "$work/postgres" ]; then
        mkdir -p "$work/postgres"
        [ "$(id -u)" != 0 ] || { chmod 755 "$work"; chown postgres "$work/postgres"; }
        "${as_postgres[@]}" "$bin/initdb" -U postgres --auth=trust --encoding=UTF8 --locale=C.UTF-8 -D "$work/postgres" >/dev/null
    fi
    spawn postgres "${as_postgres[@]}" "$bin/postgres" -D "$work/postgres" -p "$port" -c listen_addresses=127.0.0.1 -c unix_socket_directories=
    wait_for "PostgreSQL" 60 "$bin/pg_isready" -q -h 127.0.0.1 -p "$port"
    wait_for "the database kvstore" 30 make_database "postgres://postgres@127.0.0.1:$port"
}

# make_database SERVER: makes the database kvstore, unless it is there.
make_database() {
    local psql
    psql=$(pg_bin)/psql
    "$psql" -X -q "$1/kvstore" -c 'SELECT 1' || "$psql" -X -q "$1/postgres" -c 'CREATE DATABASE kvstore'
}

# Ends every server that `up` started: these at the same time, and then the rest.
end_all() {
    local name file
    for name in "$@"; do end "$name" & done
    wait
    for file in "$work"/run/*.pid; do
        [ -e "$file" ] || continue
        end "$(basename "$file" .pid)"
    done
}
