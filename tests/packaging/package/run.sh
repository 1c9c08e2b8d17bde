#!/bin/sh
# Installs the Debian packages into a clean Debian that systemd has booted in a container, upgrades and removes them.
#
#     tests/packaging/package/run.sh [--programs DIR] [--suite SUITE] [--root DIR] [--released FILE]
#
# Needs root, debootstrap and systemd-nspawn. --root is a Debian that was made before, to save the time of debootstrap:
# a copy of it is used. --released is the package `lockstep` of a release, from which an upgrade is tried, also of a
# `lockstep-etcd` beside it; by default 0.7.0, if .ci/oracles has built it. The container has no network, and nothing
# remains of it.
set -eu

here=$(cd "$(dirname "$0")" && pwd)
programs=$here/../../../target/debug suite=bookworm root='' released=''
while [ $# -gt 0 ]; do
    case ${1#--}=${2:-} in
    programs=?*) programs=$2 ;;
    suite=?*) suite=$2 ;;
    root=?*) root=$2 ;;
    released=?*) released=$2 ;;
    *) sed -n 's/^# *\(tests.*\)/Usage: \1/p' "$0" >&2; exit 2 ;;
    esac
    shift 2
done
stop() { printf '%s\npackage: 0 passed, 1 failed\n' "$1"; exit 1; }
[ "$(id -u)" = 0 ] || stop 'debootstrap and systemd-nspawn need root'
for tool in debootstrap/debootstrap systemd-nspawn/systemd-container; do
    command -v "${tool%/*}" >/dev/null || stop "${tool%/*} is missing: install ${tool#*/}"
done

folder=$(mktemp -d)
trap 'rm -rf --one-file-system "$folder"' EXIT
trap 'exit 1' HUP INT TERM

for version in 1.0 1.1; do
    "$here/../../../dist/debian/build" --programs "$programs" --out "$folder/packages" --version $version \
        --compression none
done
release=89119daf oracles=${LOCKSTEP_ORACLES:-$HOME/.cache/lockstep-oracles}
if [ -z "$released" ] && [ -d "$oracles/$release" ]; then
    git -C "$here/../../.." archive --prefix=release/ $release | tar -x -C "$folder"
    "$folder/release/dist/debian/build" --programs "$oracles/$release" --out "$folder/release" --compression none
    released=$(echo "$folder"/release/lockstep_*.deb)
fi
if [ -n "$root" ]; then
    cp -a "$root" "$folder/debian"
else
    # The mounts of debootstrap exist only in this namespace. It leaves the packages in apt's cache.
    unshare --mount debootstrap --variant=minbase --include=adduser,curl,etcd-client,etcd-server,systemd-sysv \
        "$suite" "$folder/debian" >"$folder/log" || stop "debootstrap failed: $(tail -n 5 "$folder/log")"
fi

# Debian's etcd listens on this name.
echo '127.0.0.1 localhost' >"$folder/debian/etc/hosts"
mv "$folder/packages" "$folder/debian/packages"
cp "$here/checks.sh" "$here/etcd.sh" "$folder/debian/packages"
[ -z "$released" ] || cp "$released" "$folder/debian/packages/released.deb"
for package in ${released:+"$(dirname "$released")"/lockstep-etcd_*.deb}; do
    [ ! -e "$package" ] || cp "$package" "$folder/debian/packages/released-etcd.deb"
done
cat >"$folder/debian/etc/systemd/system/checks.service" <<END
[Unit]
After=etcd.service lockstepd.service
[Service]
Type=oneshot
Environment=HOME=/tmp
ExecStart=/bin/bash /packages/checks.sh
StandardOutput=append:/packages/output
StandardError=inherit
ExecStopPost=/bin/systemctl --no-block start poweroff.target
[Install]
WantedBy=multi-user.target
END
systemctl --root="$folder/debian" --quiet enable checks.service
# Without this capability of the container, nobody in it may lock memory.
for _ in first second; do
    timeout --kill-after=10 900 systemd-nspawn --quiet --register=no --keep-unit --private-network --boot \
        --capability=CAP_IPC_LOCK --directory="$folder/debian" >"$folder/log" 2>&1 </dev/null || true
done
cat "$folder/debian/packages/output" || stop "the container did not start: $(tail -n 5 "$folder/log")"
tail -n 1 "$folder/debian/packages/output" | grep -q ' 0 failed$'
