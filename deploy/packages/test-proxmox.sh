# shellcheck shell=bash
# Part of the package test: a Proxmox host that is not a node. A small package takes the place of
# pve-manager, with its trigger and its earlier LVM filter.

step "a Proxmox host"
machine pve clean
on pve <<'END'
mkdir -p manager/DEBIAN manager/usr/share/perl5/PVE /etc/lvm
printf 'Package: pve-manager\nVersion: 1\nArchitecture: all\nMaintainer: test\nDescription: test\n' >manager/DEBIAN/control
echo 'interest-noawait pve-api-updates' >manager/DEBIAN/triggers
printf '#!/bin/sh\n[ "$1" != triggered ] || echo "$2" >>/run/reloads\n' >manager/DEBIAN/postinst
chmod 755 manager/DEBIAN/postinst
touch manager/usr/share/perl5/PVE/Storage.pm
dpkg-deb --build manager manager.deb
dpkg -i manager.deb
printf 'devices {\n\t global_filter=["r|/dev/zd.*|","r|/dev/rbd.*|"]\n}\n' >/etc/lvm/lvm.conf

for _ in install upgrade; do dpkg -i ./cairn_*.deb >>log; done
[ "$(grep -c pve-api-updates /run/reloads)" = 2 ]
[ -f /usr/share/perl5/PVE/Storage/Custom/CairnPlugin.pm ]
[ "$(systemctl is-active cairn)" = inactive ]
grep -F 'global_filter=["r|/dev/zd.*|","r|/dev/rbd.*|","r|/dev/nbd.*|"]' /etc/lvm/lvm.conf
[ "$(grep -c global_filter log)" = 0 ]

printf 'devices {\n global_filter = ["r|/dev/sdz|"]\n}\n' | tee own.conf >/etc/lvm/lvm.conf
dpkg -i ./cairn_*.deb >log
grep global_filter log
cmp own.conf /etc/lvm/lvm.conf

dpkg -r cairn
[ "$(grep -c pve-api-updates /run/reloads)" = 4 ]
END
