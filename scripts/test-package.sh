#!/usr/bin/env bash
# Installs the Debian package in a bare Debian that runs systemd, upgrades it and purges it, and looks after the service and its data.
# Usage: scripts/test-package.sh BINARY|PACKAGE.deb
set -euo pipefail
cd "$(dirname "$0")/.."

as_root=()
[ "$(id -u)" = 0 ] || as_root=(sudo)
target=$(realpath "${CARGO_TARGET_DIR:-target}")
debian=$target/debian-bookworm

if [ ! -e "$debian" ]; then
    printf '== creating a Debian root file system in %s\n' "$debian" >&2
    "${as_root[@]}" rm -rf "$debian.part"
    "${as_root[@]}" mmdebstrap --variant=minbase --include=systemd-sysv,dbus bookworm "$debian.part" >"$target/debootstrap.log" 2>&1 ||
        { tail "$target/debootstrap.log" >&2; exit 1; }
    "${as_root[@]}" mv "$debian.part" "$debian"
fi

work=$(mktemp -d)
machine=
finish() {
    [ -z "$machine" ] || "${as_root[@]}" kill -TERM "$machine" 2>/dev/null || true
    wait
    rm -rf "$work"
}
trap finish EXIT

# The packages are only used here.
export DPKG_DEB_COMPRESSOR_TYPE=none
if [[ $1 == *.deb ]]; then
    install -D -m 644 -t "$work/new" "$1"
else
    strip -o "$work/kvstore" "$1"
    scripts/package.sh "$work/kvstore" "$work/new" >/dev/null
fi
# The previous version differs only in its number.
dpkg-deb --raw-extract "$work"/new/*.deb "$work/tree"
sed -i 's/^Version: .*/Version: 0.0.1/' "$work/tree/DEBIAN/control"
mkdir "$work/old"
dpkg-deb --root-owner-group --build "$work/tree" "$work/old" >/dev/null

# Commands in the container inherit this environment, and must not use the caller's server.
unset "${!KVSTORE_@}"

# What is written goes to memory, and the next run finds the same Debian.
"${as_root[@]}" systemd-nspawn --quiet --register=no --keep-unit --private-network --volatile=overlay --console=pipe \
    --directory="$debian" --bind-ro="$work:/packages" --boot </dev/null >"$work/boot.log" 2>&1 &
machine=$!

# The first process of the new machine is the only child of systemd-nspawn.
inside() { "${as_root[@]}" nsenter --target "$(pgrep --parent "$machine" --newest)" --all "$@"; }
for _ in $(seq 300); do
    inside systemctl is-system-running >/dev/null 2>&1 && break
    kill -0 "$machine" 2>/dev/null || { cat "$work/boot.log" >&2; exit 1; }
    sleep 0.1
done

inside bash -euxo pipefail <<'END'
export DEBIAN_FRONTEND=noninteractive PATH=/usr/sbin:/usr/bin:/sbin:/bin
settings=/etc/kvstore/kvstore.env
# Without a network the package lists are of no use, and apt would still read them.
rm -r /var/lib/apt/lists

# Prints the first code block of the given kind below a heading of packaging/README.md.
block() {
    awk -v title="### $2" -v fence="\`\`\`$1" 'index($0, title) == 1 { found = 1 } inside && $0 == "```" { exit } inside
        found && $0 == fence { inside = 1 }' /usr/share/doc/kvstore/packaging/README.md
}
# Runs the commands below such a heading.
follow() {
    title=$1
    eval "$(block sh "$title")"
}
# An editor needs a terminal.
systemctl() {
    if [ "$1" = edit ]; then
        mkdir -p "/etc/systemd/system/$2.service.d"
        block ini "$title" >"/etc/systemd/system/$2.service.d/override.conf"
        command systemctl daemon-reload
    else
        command systemctl "$@"
    fi
}
main_process() { systemctl show --value --property MainPID kvstore; }

apt-get install -qq /packages/old/*.deb >/dev/null
kvstore put greeting 'from the old version'
mkdir /media/backups
[ "$(stat -c '%U %a' /var/lib/kvstore "$settings" | xargs)" = 'kvstore 700 root 600' ]
echo KVSTORE_MEMORY_MB=256 >>"$settings"
old=$(main_process)

apt-get install -qq /packages/new/*.deb >/dev/null
[ "$(kvstore get greeting)" = 'from the old version' ]
[ "$(main_process)" != "$old" ]
grep -q ^KVSTORE_MEMORY_MB=256 "$settings"
zcat /usr/share/man/man1/kvstore.1.gz >/dev/null
for holder in LevelDB Roblox mimalloc preact tokio; do grep -q "$holder" /usr/share/doc/kvstore/THIRD-PARTY-NOTICES; done

# Restarts by hand do not reach the limit, and each returns once requests are answered.
for _ in $(seq 8); do
    systemctl restart kvstore
    kvstore get greeting
done
# Compaction lowers its priority. Each backup leaves a table, and some tables are compacted.
lowered() {
    grep -l '^rocksdb:low' /proc/"$(main_process)"/task/*/comm | sed 's/comm$/stat/' | xargs sed 's/.*) //' | cut -d ' ' -f 17 | grep -x 3
}
for table in $(seq 20); do
    kvstore put table "$table"
    kvstore backup "/media/backup-$table"
    if lowered; then break; fi
done
lowered

# A wrong setting is told by the restart, and found among the errors of the journal.
echo KVSTORE_MEMORY_MB=lots >>"$settings"
if systemctl restart kvstore; then exit 1; fi
journalctl --sync
journalctl --unit kvstore --priority err --output cat | grep "'lots'"
sed -i '$d' "$settings"
systemctl start kvstore

follow 'Schedule backups'
for _ in $(seq 100); do
    # One that is being made ends with .partial.
    if kvstore check /media/backups/kvstore-*[0-9a-f]; then break; fi
    sleep 0.2
done
kvstore check /media/backups/kvstore-*[0-9a-f]

follow 'Run commands with the service settings'
kvstore backup /media/backup-monday
follow 'Move the data to another disk'
[ "$(kvstore get greeting)" = 'from the old version' ]
[ -e /srv/kvstore/RESERVE ]

apt-get purge -qq kvstore >/dev/null
if systemctl is-active kvstore || [ -e /usr/bin/kvstore ] || [ -e /etc/kvstore ]; then exit 1; fi
[ -d /var/lib/kvstore ]

# As on a new machine.
rm -r /var/lib/kvstore /etc/systemd/system/kvstore.service.d
apt-get install -qq /packages/new/*.deb >/dev/null
follow 'Restore a backup on a new machine'
[ "$(kvstore get greeting)" = 'from the old version' ]
END
