# dist/rpm/build fills the build root. As is the custom on RHEL, installing does not enable or start the service.
%global _build_id_links none
%global _buildhost lockstep.invalid
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: lockstep
Version: %{lockstep_version}
Release: 1
Summary: Replicated key-value store with the API of etcd
License: Apache-2.0 AND LGPL-2.1-or-later
AutoReqProv: no
Requires: lockstep-client = %{version}-%{release}
Requires(pre): /usr/sbin/useradd

%description
Lockstep is a replacement for etcd: a key-value store with revisions,
transactions, watches and leases, replicated with Raft. This package has the
server lockstepd and its service.

%package client
Summary: Client and offline tools for Lockstep and etcd
AutoReqProv: no

%description client
lockstepctl has the commands of etcdctl and etcdutl, and converts data
directories between etcd and Lockstep.

%pre
getent passwd lockstep >/dev/null ||
    useradd --system --user-group --no-create-home --home-dir /var/lib/lockstep --shell /sbin/nologin lockstep

%post
# Only a new installation gets the defaults of this release.
if [ "$1" = 1 ] && [ ! -e /etc/lockstep/lockstepd.conf ]; then
    install -m 640 -g lockstep /usr/share/lockstep/lockstepd.conf /etc/lockstep
fi
# The settings can have the keys of a bucket, and earlier releases let everybody read them.
[ ! -e /etc/lockstep/lockstepd.conf ] || chmod o-rwx /etc/lockstep/lockstepd.conf

%preun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl disable --now --quiet lockstepd.service || true
fi

%postun
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    [ "$1" = 0 ] || systemctl try-restart lockstepd.service || true
fi

%files
/usr/bin/lockstepd
/usr/lib/systemd/system/lockstepd.service
/usr/share/man/man8/lockstepd.8.gz
/usr/share/lockstep
%dir /etc/lockstep
%ghost %config(noreplace) %attr(640, root, lockstep) /etc/lockstep/lockstepd.conf
%dir %attr(700, lockstep, lockstep) /var/lib/lockstep
%dir %attr(700, lockstep, lockstep) /var/backups/lockstep

%files client
/usr/bin/lockstepctl
/usr/share/man/man1/lockstepctl.1.gz
/usr/share/bash-completion/completions/lockstepctl
/usr/share/fish/vendor_completions.d/lockstepctl.fish
/usr/share/zsh/site-functions/_lockstepctl
%license /usr/share/licenses/lockstep
