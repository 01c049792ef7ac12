# shellcheck shell=bash disable=SC2154 # the script `test` sets the variables
# Part of the package test: the libvirt hook with disks of every kind. The guests have no operating system.

# shellcheck source=deploy/packages/hypervisors.sh
source "$here/hypervisors.sh"
site pair
on store1 <<'END'
cairn type create shared --format block --spec multiattach=true
cairn volume create logs --size 16MiB --type pair
cairn volume create both --size 16MiB --type shared
cairn snapshot create volume/logs before
cairn snapshot attach volume/logs before --here --format libvirt --target vdc >/mnt/backup/before.xml
cairn snapshot detach volume/logs before --here
for name in logs both; do
  cairn volume attach $name --here --format libvirt >/mnt/backup/$name.xml
  cairn volume detach $name --here
done
cd /mnt/backup
sed 's|</disk>|<readonly/>&|' logs.xml >read-only.xml
sed 's|</disk>|<shareable/>&|' both.xml >shareable.xml
sed '/readonly/d' before.xml >writable-snapshot.xml
sed 's|cairn-[^'\'']*|cairn-logs|' logs.xml >name.xml
sed 's|cairn-........|cairn-00000000|' logs.xml >unknown.xml
END

# with_disks NAME GUEST DISK... defines a guest.
with_disks() {
  local file
  try "$1" <<<"virsh undefine $2" || true
  define "$1" "$2"
  for file in "${@:3}"; do on "$1" <<<"virsh attach-device $2 /mnt/backup/$file.xml --config"; done
}

# qemu_io NAME GUEST COMMAND has a guest's QEMU use its disk vdb.
qemu_io() { on "$1" <<<"virsh qemu-monitor-command $2 --hmp 'qemu-io -d /machine/peripheral/virtio-disk1/virtio-backend \"$3\"'"; }

# has_pattern NAME GUEST checks that the guest's disk starts with the last pattern.
has_pattern() {
  on "$1" <<<"dd if=\$(virsh domblklist $2 | awk '\$1 == \"vdb\" { print \$2 }') bs=4k count=1 iflag=direct status=none | od -An -tu1 -N1"
  (($(<"$output") == pattern)) || die "the disk of $2 on $1 has the pattern $(<"$output"); want $pattern"
}

write() {
  pattern=$((${pattern:-0} + 1))
  qemu_io "$@" "write -P $pattern 0 4k"
  qemu_io "$@" flush
  has_pattern "$@"
}

step "disks that cannot be attached"
with_disks store1 a name
rejects store1 'virsh start a' 'want the ID of a volume'
with_disks store1 a unknown
rejects store1 'virsh start a' 'finds no volume or snapshot'
with_disks store1 a logs writable-snapshot
rejects store1 'virsh start a' 'add <readonly/>'
hosts_are logs

step "a disk that the host has mounted"
with_disks store1 a logs
on store1 <<<'device=$(cairn volume attach logs --here); mkfs.ext4 -q "$device"; mkdir mounted; mount "$device" mounted'
rejects store1 'virsh start a' 'is mounted'
on store1 <<<'touch mounted/file; umount mounted; cairn volume detach logs --here'

step "a disk is plugged in, and a second guest cannot take it"
with_disks store1 web
on store1 <<<'virsh start web'
page store1 plug
rejects store1 'virsh start a' 'guest web uses it'
write store1 web
on store1 <<<'virsh destroy web'
hosts_are logs

step "a guest that writes nothing migrates there and back"
on store1 <<<'virsh start a; virsh migrate a qemu+ssh://store2/system --live --persistent'
hosts_are logs store2
on store2 <<<'virsh migrate a qemu+ssh://store1/system --live'
hosts_are logs store1
write store1 a

step "a host that was detached while it runs the guest cannot write, and its guest's end harms no other"
on store2 <<<'cairn volume detach logs --host store1; virsh start a'
write store2 a
qemu_io store1 a 'write -P 255 0 4k'
on store1 <<<'virsh destroy a'
has_pattern store2 a
hosts_are logs store2
on store2 <<<'virsh migrate a qemu+ssh://store1/system --live'

step "a saved guest retains its disk, and does not resume without it"
on store1 <<<'virsh managedsave a'
rejects store2 'virsh start a' 'cairn volume detach logs --host store1'
# The file's time is that of a host whose clock is behind the cluster's, and later ahead of it.
on store1 <<<'touch -d yesterday /var/lib/libvirt/qemu/save/a.save; virsh start a'
write store1 a
on store1 <<<'virsh managedsave a; touch -d tomorrow /var/lib/libvirt/qemu/save/a.save; cairn volume detach logs --host store1'
rejects store1 'virsh start a' 'virsh managedsave-remove a'
on store2 <<<'virsh start a'
write store2 a
on store2 <<<'virsh destroy a; virsh undefine a'
on store1 <<<'cairn volume attach logs --here --guest'
for _ in 1 2; do rejects store1 'virsh start a' 'virsh managedsave-remove a'; done
on store1 <<<'virsh managedsave-remove a; virsh start a; virsh managedsave a; virsh start a'

step "virsh restore needs the operator's word that the disk is unchanged"
on store1 <<<'virsh save a a.memory'
hosts_are logs
rejects store1 'virsh restore a.memory' 'may have changed since virsh save'
on store1 <<<"$(grep -o 'cairn volume attach .*' "$output"); virsh restore a.memory"
write store1 a
on store1 <<<'virsh destroy a'
hosts_are logs

step "a permanent disk stays attached"
on store1 <<<'disk=$(cairn volume attach logs --here --guest --permanent); virsh start a; virsh managedsave a; virsh start a; virsh destroy a; [[ -b $disk ]]'
hosts_are logs store1
has_pattern store1 a
on store1 <<<'cairn volume detach logs --here'

step "two guests read a volume and its snapshot"
with_disks store1 a read-only before
with_disks store1 b read-only before
on store1 <<<'virsh start a; virsh start b; virsh destroy a; cat /dev/disk/by-id/cairn-* >/dev/null'
hosts_are logs store1
on store1 <<<'virsh migrate b qemu+ssh://store2/system --live'
hosts_are logs store2
rejects store1 'virsh start a' 'multiattach=true'
on store2 <<<'virsh destroy b; [[ -z $(cairn snapshot attachments volume/logs before -o name) ]]'
hosts_are logs

step "two guests write to a shareable disk, and one migrates"
with_disks store1 a shareable
with_disks store1 b shareable
with_disks store2 c both
on store1 <<<'virsh start a; virsh start b'
rejects store2 'virsh start c' 'cairn volume detach both --host store1'
on store1 <<<'virsh migrate b qemu+ssh://store2/system --live'
write store2 b
write store1 a
hosts_are both store1 store2
on store2 <<<'virsh destroy b'

step "without a cluster or its program, other guests work, and running guests survive libvirtd"
with_disks store1 plain
power_off store2
power_off store3
on store1 <<'END'
timeout 30 virsh start plain
mv /usr/bin/cairn /usr/bin/cairn.away
systemctl restart libvirtd
for guest in a plain; do virsh qemu-monitor-command $guest --hmp "info status" | grep running; done
virsh destroy plain
virsh start plain
mv /usr/bin/cairn.away /usr/bin/cairn
END

step "the cluster returns"
for name in store2 store3; do ip link set "$name" up; done
boot store2 store3
write store1 a
on store1 <<<'virsh destroy a; [[ -z $(find /dev/disk -name "cairn-*") ]]'
hosts_are both
for name in store1 store2 store3; do power_off "$name"; done
