# shellcheck shell=bash disable=SC2154 # machines.sh sets the variables
# Part of the package test: one machine that serves every protocol under the shipped unit.

step "a machine with Samba, Ganesha, tgt and restic"
disk btrfs 512M btrfs
btrfs quota enable "$work/btrfs"
machine nas storage --bind "$work/btrfs:/mnt/pool" --bind-ro /sys/fs/btrfs --bind /dev/fuse --bind /dev/loop-control

# A container cannot load modules, so a fake modprobe records the call. The restic wrapper records its
# environment and runs the real restic.
on nas <<'END'
for n in {0..255}; do mknod -m 600 "/dev/loop$n" b 7 "$n"; done # a container has no devtmpfs
printf '#!/bin/sh\n{ echo "$@"; grep CapBnd /proc/self/status; } >>/run/modprobe.called\n' >/usr/local/sbin/modprobe
printf '#!/bin/sh\nenv >/run/restic.env\nexec /usr/bin/restic "$@"\n' >/usr/local/bin/restic
chmod +x /usr/local/sbin/modprobe /usr/local/bin/restic
apt-get install -y ./cairn_*.deb
cat >/etc/cairn/cairn.toml <<TOML
name = "nas"
data_dir = "/var/lib/cairn"
listen = "10.0.0.4:7450"
gossip = "10.0.0.4:7451"
http = "10.0.0.4:7452"
[smb]
[nfs]
server = "ganesha"
grace = "3s"
ignore_size = true
[iscsi]
server = "tgt"
[backup.usb]
repository = "/mnt/usb"
password_file = "/etc/cairn/usb.password"
[[pool]]
name = "btrfs"
driver = "btrfs"
path = "/mnt/pool"
[[pool]]
name = "dir"
driver = "dir"
path = "/srv/cairn"
TOML
cp /etc/cairn/cairn.toml good.toml
echo secret >/etc/cairn/usb.password
/usr/bin/restic --repo /mnt/usb --password-file /etc/cairn/usb.password init
cairn cluster init --config /etc/cairn/cairn.toml --patience 5
systemctl enable --now cairn
head -c 1000 /dev/urandom >data

cat >lib.sh <<'LIB'
field() { sed -n "s/.*\"$1\": *\"\([^\"]*\)\".*/\1/p" | sed -n 1p; }
url() { cairn share show "$1" -o json | field url; }
smb() { smbclient "//10.0.0.4/$(basename "$(url docs)")" -U "ann%$(cat ann)" "$@"; }
nfs() { echo "nfs://$(url home | tr -d :)/$(cat nfs.name)?version=4"; }
member() { CAIRN_CONFIG=~/member.toml cairn "$@"; }
team() { smbclient "//10.0.0.4/$(basename "$(member share show team -o json | field url)")" -U "web+bob%$(cat bob)" "$@"; }
work() { echo "nfs://$(member share show work -o json | field url | tr -d :)/data?version=4"; }
disk() { echo "iscsi://$(field auth_username <db.json)%$(field auth_password <db.json)@$(field target_portal <db.json)/$(field target_iqn <db.json)/1"; }
unit() { systemctl show --value -p "$1" cairn; }
all_served() {
  team -c 'get data back' && cmp data back && nfs-cat "$(work)" | cmp data &&
    smb -c 'get data back' && cmp data back && nfs-cat "$(nfs)" | cmp data && iscsi-readcapacity16 -i iqn.2026-01.test:web1 "$(disk)"
}
LIB
END

step "SMB, NFS and iSCSI"
on nas <<'END'
. lib.sh
cairn type create versions --spec snapshot_support=true --spec mount_snapshot_support=true
cairn share create docs --proto smb --size 20MiB --type versions
cairn access allow docs user ann rw -o json | field password >ann
smb -c 'put data; ls' >listing
grep '20480 blocks of size 1024' listing
cairn share create home --proto nfs --size 20MiB
cairn access allow home ip 10.0.0.0/24 rw
cairn volume create db --proto iscsi --size 16MiB
cairn volume attach db --host web1 --initiator iqn.2026-01.test:web1 -o json >db.json
END
eventually nas '. lib.sh; echo $RANDOM >nfs.name; nfs-cp data "$(nfs)"' # after the grace period

step "a project member uses shares on volumes"
on nas <<'END'
. lib.sh
cairn user create bob --role member --project web --out member.toml
member share create team --type local-share --proto smb --size 300MiB
member access allow team user bob rw -o json | field password >bob
team -c 'put data'
member snapshot create team first
member share extend team --size 400MiB
member share scrub team
member share create work --type local-share --proto nfs --size 300MiB
member access allow work ip 10.0.0.0/24 rw
nfs-cp data "$(work)"
all_served
END

step "a snapshot is deleted while an SMB client has it open"
on nas <<'END'
. lib.sh
cairn snapshot create docs before
END
eventually nas '. lib.sh; smb -c "allinfo data" | grep ^@GMT >version'
on nas <<'END'
. lib.sh
{ echo "open $(cat version)/data"; sleep 600; } 2>/dev/null | smb >/dev/null 2>&1 &
END
eventually nas '(ls -l /proc/[0-9]*/fd || true) | grep "@GMT.*/data"'
on nas <<<'cairn snapshot delete docs before --timeout 2m'

step "a backup, and the environment of child processes"
on nas <<'END'
cairn backup create docs --to usb
cairn backup restore usb docs --as copy
grep -x HOME=/root /run/restic.env
for name in ganesha.nfsd tgtd smbd; do
  pids=$(grep -lsx "$name" /proc/[0-9]*/comm || true)
  tr '\0' '\n' <"$(dirname "${pids%%$'\n'*}")/environ"
done >children.env
if grep -aE '^(NOTIFY_SOCKET|WATCHDOG_|JOURNAL_STREAM|INVOCATION_ID)' /run/restic.env children.env; then false; fi
END

step "reload, and levels in the journal"
on nas <<'END'
. lib.sh
pid=$(unit MainPID)
systemctl reload cairn
for mistake in 'lisen = 1' 'zone = "a\\nb"'; do
  sed "1i $mistake" good.toml >/etc/cairn/cairn.toml
  if systemctl reload cairn; then false; fi
done
sed 's/^grace = .*/grace = "4s"/' good.toml >/etc/cairn/cairn.toml
systemctl reload cairn
cp good.toml /etc/cairn/cairn.toml
[[ $(unit MainPID) == "$pid" && $(unit ActiveState) == active ]]
END
eventually nas '
at() { journalctl -u cairn -o cat -p "$1..$1"; }
at info | grep "^time=.*level=INFO"
at info | grep "is good"
at warning | grep "level=WARN.*need a restart"
at err | grep "level=ERROR.*was not reloaded"
at err | grep "^cairn: .*lisen"'

step "an update of a library does not restart the server"
on nas <<'END'
. lib.sh
pid=$(unit MainPID)
library=$(readlink -f /usr/lib/*/libtalloc.so.2) # of Samba
cp -p "$library" "$library.new"
mv "$library.new" "$library"
needrestart -l -r a </dev/null >restarts 2>&1
grep -A 5 deferred restarts | grep cairn.service
[[ $(unit MainPID) == "$pid" ]]
END

step "restart after a crash"
on nas <<<'. lib.sh; kill -SEGV "$(unit MainPID)"'
eventually nas '. lib.sh; [[ $(unit NRestarts) == 1 && $(unit ActiveState) == active ]]'
eventually nas '. lib.sh; all_served'

step "restart after the watchdog"
on nas <<'END'
. lib.sh
mkdir -p /run/systemd/system/cairn.service.d
printf '[Service]\nWatchdogSec=10s\n' >/run/systemd/system/cairn.service.d/watchdog.conf
systemctl daemon-reload
systemctl restart cairn
kill -STOP "$(unit MainPID)"
END
eventually nas '. lib.sh; journalctl -u cairn | grep "Watchdog timeout"; [[ $(unit NRestarts) != 0 && $(unit ActiveState) == active ]]'
on nas <<<'rm -r /run/systemd/system/cairn.service.d; systemctl daemon-reload'
eventually nas '. lib.sh; all_served'

step "modules are loaded with all capabilities; a wrong configuration is not retried"
on nas <<'END'
systemctl stop cairn
printf '[[pool]]\nname = "lvm"\ndriver = "lvm"\n[pool.lvm]\nvolume_group = "data"\n' >>/etc/cairn/cairn.toml
if systemctl start cairn; then false; fi # LVM is not installed
systemctl stop cairn
grep -w dm_snapshot /run/modprobe.called
grep -w "fuse loop xfs" /run/modprobe.called
grep -Fx "$(grep CapBnd /proc/1/status)" /run/modprobe.called
echo 'lisen = 1' >/etc/cairn/cairn.toml
if systemctl start cairn; then false; fi
. lib.sh
[[ $(unit ActiveState) == failed && $(unit ExecMainStatus) == 2 ]]
END
