# lockstep-etcd over Debian's etcd-server. A part of `checks.sh`. Each case starts from a running etcd that has a key,
# and is a list of steps that must succeed.

etcd_server=(/var/cache/apt/archives/etcd-server_*.deb)
apt_get() { apt-get --yes --quiet -o Dpkg::Use-Pty=0 "$@"; }
install_ours() { apt_get install ./lockstep-etcd_1.0_all.deb "$@"; }
install_debians() { dpkg --install "${etcd_server[0]}"; }
pid() { systemctl show --property=MainPID --value etcd; }
# Whether etcd.service runs this program, has the key, and takes a write.
serves() {
    [ "$(readlink "/proc/$(pid)/exe")" = "/usr/bin/$1" ] && says "value-$writes" lockstepctl get key &&
        lockstepctl put key "value-$((++writes))"
}
# The same now, and as after a reboot.
stays() { serves "$1" && systemctl is-enabled etcd && systemctl restart etcd && serves "$1"; }
stopped() { [ "$(pid)" = 0 ]; }
undisturbed() {
    local before
    before=$(pid)
    "$@" && [ "$(pid)" = "$before" ]
}
has_data() { [ "$(stat -c %U /var/lib/etcd/default/member/snap/db)" = etcd ]; }
no_traces() { ! dpkg-divert --list | grep etcd && ! grep -s Lockstep /lib/systemd/system/etcd.service; }
set_default() { printf '%s\n' "$@" >>/etc/default/etcd; }
relocate() {
    systemctl stop etcd && install -d -o etcd /srv/etcd && mv /var/lib/etcd/default /srv/etcd/data &&
        mv /srv/etcd/data/member/wal /srv/etcd/wal &&
        set_default 'ETCD_DATA_DIR="/srv/etcd/data"' 'DAEMON_ARGS="--wal-dir /srv/etcd/wal"' && systemctl start etcd
}
# Starts the second member with this program.
peer() {
    systemd-run --collect --unit=peer "$@" --name peer --data-dir /srv/peer --initial-cluster-state existing \
        --initial-cluster "$HOSTNAME=http://localhost:2380,peer=http://127.0.0.1:3380" \
        --{listen,initial-advertise}-peer-urls=http://127.0.0.1:3380 \
        --{listen,advertise}-client-urls=http://127.0.0.1:3379
}
grow() {
    lockstepctl member add peer --peer-urls http://127.0.0.1:3380 && peer --service-type=notify /usr/bin/etcd
}
# Stands for a second machine, whose etcd is converted at the same time.
move_peer() { peer /usr/bin/lockstepd --adopt-etcd-data; }
migrate() {
    systemctl stop etcd &&
        lockstepctl import --from-etcd /var/lib/etcd/default --data-dir /var/lib/lockstep/default.etcd &&
        systemctl enable --now lockstepd
}

forget_etcd() {
    systemctl stop etcd peer
    systemctl disable --now lockstepd
    rm -rf /var/lib/etcd /var/lib/lockstep/* /srv/etcd /srv/peer
    dpkg --purge lockstep-etcd etcd-server
    DPKG_MAINTSCRIPT_PACKAGE=etcd-server deb-systemd-helper purge etcd.service
    deluser --system etcd
    rm -f /etc/default/etcd
} >/dev/null 2>&1

steps() {
    local step writes=0
    forget_etcd
    install_debians >/dev/null || return
    [ -e /usr/bin/lockstepd ] || dpkg --install lockstep_1.0_*.deb
    for step in 'lockstepctl put key value-0' "$@"; do
        systemctl reset-failed
        eval "$step" && continue
        echo "at this step: $step"
        journalctl --quiet --no-pager --lines=8 --unit=etcd
        return 1
    done
}
over() { check "lockstep-etcd: $1" steps "${@:2}"; }

over 'a running etcd moves, and outlives an upgrade and the purge of etcd-server' \
    reset 'install_ours ./lockstep_1.0_*.deb' 'stays lockstepd' 'fails systemctl is-enabled lockstepd' \
    install_debians 'serves lockstepd' 'undisturbed apt_get purge etcd-server' 'stays lockstepd' \
    'dpkg --install lockstep_1.1_*.deb' 'serves lockstepd' 'undisturbed dpkg --install lockstep-etcd_1.1_all.deb' \
    'dpkg --purge lockstep-etcd lockstep' stopped has_data no_traces
over 'a stopped etcd moves, and goes back with the later writes' \
    'systemctl stop etcd' install_ours 'serves lockstepd' 'apt_get purge lockstep-etcd' 'stays etcd' no_traces \
    'dpkg --purge etcd-server' has_data
over 'a disabled etcd stays stopped' \
    'systemctl disable --now etcd' 'says "is stopped" install_ours' stopped 'systemctl start etcd' 'serves lockstepd' \
    'apt_get purge etcd-server lockstep-etcd' stopped has_data no_traces
over '/etc/default/etcd is obeyed and kept' \
    relocate install_ours 'serves lockstepd' 'dpkg --purge etcd-server' 'stays lockstepd' \
    install_debians 'serves lockstepd' 'dpkg --remove lockstep-etcd' 'stays etcd' no_traces
over 'etcd-server was removed earlier' \
    relocate reset 'dpkg --remove etcd-server' 'dpkg --install lockstep_1.0_*.deb lockstep-etcd_1.0_all.deb' \
    'serves lockstepd' 'dpkg --purge etcd-server' 'stays lockstepd'
over 'etcd-server is purged by the same command' \
    'install_ours --purge etcd-server-' 'stays lockstepd' 'test -e /etc/default/etcd'
over 'etcd serves on if Lockstep cannot convert' \
    'install -d -m 700 /var/lib/etcd/default/member/snap/lockstep.new/foreign' 'says "NOT moved" install_ours' \
    'stays etcd.distrib' 'rm -r /var/lib/etcd/default/member/snap/lockstep.new' 'dpkg-reconfigure lockstep-etcd' \
    'serves lockstepd'
over 'an interrupted installation is undone or completed' \
    'undisturbed dpkg --unpack lockstep-etcd_1.0_all.deb' 'undisturbed dpkg --remove lockstep-etcd' no_traces \
    'head --bytes=-12000 lockstep-etcd_1.0_all.deb >cut' 'fails dpkg --install cut' no_traces 'stays etcd' \
    'dpkg --unpack lockstep-etcd_1.0_all.deb' 'dpkg --purge etcd-server' 'dpkg --configure --pending' 'stays lockstepd'
over 'an etcd outside the service is left running' \
    'systemctl stop etcd' 'systemd-run --collect --unit=peer --service-type=notify etcd --data-dir /srv/peer' \
    'says "when you restart it" install_ours' stopped 'systemctl is-active peer'
over 'the outdated directory of a migrated member is not started' \
    migrate 'dpkg --remove etcd-server' 'systemctl stop lockstepd' install_ours stopped 'fails systemctl cat etcd'

if [[ ${etcd_server[0]} == *_3.4.* ]]; then
    over 'a cluster of etcd 3.4 serves on, until all members move together' \
        grow 'undisturbed says "NOT moved" install_ours' 'undisturbed dpkg-reconfigure lockstep-etcd' \
        'stays etcd.distrib' 'systemctl stop etcd' 'says "NOT moved" dpkg-reconfigure lockstep-etcd' \
        'systemctl stop peer' 'says "NOT moved" install_ours --reinstall' stopped \
        move_peer 'dpkg-reconfigure lockstep-etcd' 'serves lockstepd' \
        'says "is kept" dpkg --remove lockstep-etcd' stopped install_ours 'serves lockstepd'
fi
if [ -e released-etcd.deb ]; then
    over 'an upgrade of the released package keeps the member' \
        reset 'apt_get install ./released.deb ./released-etcd.deb' 'install_ours ./lockstep_1.0_*.deb' \
        'serves lockstepd' 'dpkg --purge etcd-server' 'stays lockstepd'
fi
forget_etcd
dpkg --install /var/cache/apt/archives/etcd-client_*.deb >/dev/null
