# shellcheck shell=bash disable=SC2154 # machines.sh and hypervisors.sh set the variables
# Part of the package test: the guest web writes a database on the volume db, whatever happens.

console=$shared/web.console
errors='FAILED|I/O error|EXT4-fs error|Kernel panic|Call Trace|[Ee]rror:'

# build_guest creates the guest's initrd and the image of its disk.
build_guest() {
  install "$here/guest-init" "$work/store1/opt/guest/root/init"
  on store1 <<'END'
cd /opt/guest
mkdir -p root/{dev,proc,tmp} initrd/{bin,dev,root}
mkfs.ext4 -q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 -d root ~/web.img 128M
cp root/bin/busybox initrd/bin
cp modules/* initrd
cat >initrd/init <<'INIT'
#!/bin/busybox sh
for module in virtio virtio_ring virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci virtio_blk evdev button; do
  [ ! -f $module.ko ] || busybox insmod $module.ko
done
busybox mount -t devtmpfs dev /dev
busybox mount -t ext4 /dev/vda /root
busybox mount --move /dev /root/dev
exec busybox switch_root /root /init
INIT
chmod +x initrd/init
(cd initrd && find . | busybox cpio -o -H newc) >/mnt/backup/initrd
cp vmlinuz /mnt/backup
END
  cp "$shared"/{initrd,vmlinuz} "$work/store1/boot"
  cp "$shared"/{initrd,vmlinuz} "$work/store2/boot"
  : >"$console"
}

last_commit() { sed -n 's/^committed \([0-9]*\)\..*/\1/p' "$console" | tail -n 1 | grep . || echo 0; }

# check_console fails if the guest has seen an error, or has booted without a row that it committed.
check_console() {
  awk -v errors="$errors" '$0 ~ errors { print; bad = 1 }
    /^committed [0-9]+\./ { rows = $2 + 0 }
    /booted with [0-9]+ rows/ && $(NF - 1) < rows { print $0, "Committed:", rows; bad = 1 }
    END { exit bad }' "$console" >&2 || die "the guest has lost data, or has seen an error"
}

has_committed() { tail -n 5 "$console" && { (($(last_commit) >= $1)) || grep -E "$errors" "$console"; }; }

# writes_on NAME waits until the guest has committed and read more rows there. A guest pauses after
# an I/O error, and nothing here resumes it.
writes_on() {
  eventually "$1" '[[ $(virsh domstate web) == running ]]'
  await "the guest to commit on $1" has_committed $(($(last_commit) + 21))
  check_console
  hosts_are db "$1"
}

shut_down() {
  on "$1" <<<'virsh shutdown web'
  eventually "$1" '[[ $(virsh domstate web) == "shut off" ]]'
  hosts_are db
}

check_file_system() {
  on "$1" <<<'e2fsck -fn "$(cairn volume attach db --here --read-only)" | tee fsck; cairn volume detach db --here; if grep -E "\? no|skipping journal" fsck; then false; fi'
}

await_mirrors() {
  local standbys=2
  [[ $type != pair ]] || standbys=1
  eventually store2 "cairn replica list volume/db | tee replicas; [[ \$(grep -cw in_sync replicas) == $standbys ]]; cairn status"
}

has_stopped() { ! kill -0 "${booting[$1]}"; }

# cut_power NAME... also discards what the machines have not flushed to their disks.
cut_power() {
  local name
  for name; do ip link set "$name" down; done
  for name; do power_off "$name"; done
  for name; do
    await "$name to stop" has_stopped "$name"
    xfs_io -x -c shutdown "$work/$name-disk"
    umount "$work/$name-disk"
    # The namespace of another machine may still have the old file system.
    cp --sparse=always "$work/$name-disk.img" "$work/copy.img"
    mv "$work/copy.img" "$work/$name-disk.img"
    mount -o loop "$work/$name-disk.img" "$work/$name-disk"
  done
}

switch_on() {
  local name
  for name; do ip link set "$name" up; done
  boot "$@"
}

# restart NAME... reboots machines. Each returns as soon as it has stopped, as hardware does.
restart() {
  local name left=("$@") end=$((SECONDS + 180))
  for name; do on "$name" <<<'systemctl --no-block reboot'; done
  while ((${#left[@]})); do
    ((SECONDS < end)) || die "${left[*]} hangs in its shutdown"
    name=${left[0]} left=("${left[@]:1}")
    if has_stopped "$name" 2>/dev/null; then start_machine "$name"; else left+=("$name") && sleep 0.2; fi
  done
  for name; do await "$name to boot" has_booted "$name" "${booting[$name]}"; done
}

step "a guest boots from a volume of the type $type"
build_guest
define store1 web '<kernel>/boot/vmlinuz</kernel><initrd>/boot/initrd</initrd><cmdline>console=ttyS0 loglevel=4 panic=-1 no_timer_check cryptomgr.notests</cmdline>'
page store1 disk
writes_on store1

step "it migrates there and back"
page store1 migrate
writes_on store2
on store2 <<<'virsh migrate web qemu+ssh://store1/system --live --persistent'
writes_on store1

step "a migration fails"
on store1 <<<'virsh migrate-setspeed web 1; systemd-run --unit migration virsh migrate web qemu+ssh://store2/system --live'
eventually store1 'virsh domjobinfo web | grep "Data processed:.*MiB"'
hosts_are db store1 store2
on store2 <<<'kill -KILL "$(</run/libvirt/qemu/web.pid)"'
eventually store1 'systemctl is-failed migration; virsh migrate-setspeed web 10000'
writes_on store1

step "the other host cannot start it, even after an offline migration"
on store1 <<<'virsh migrate web qemu+ssh://store2/system --offline --persistent; systemctl restart libvirtd'
rejects store2 'virsh start web' 'cairn volume detach db --host store1'
writes_on store1

step "a snapshot, an extension and a backup"
page store1 snapshot
page store1 extend
await "the guest to see its larger disk" grep "^disk of $((2 << 30)) bytes" "$console"
on store1 <<<'cairn repository add offsite /mnt/backup/cairn'
before_backup=$(last_commit)
page store1 backup
after_backup=$(last_commit)
writes_on store1

step "its primary loses power"
await_mirrors
on store1 <<<'cairn replica list volume/db | grep -w active | grep -w store2 || cairn volume promote db --to store2 --yes'
await_mirrors
cut_power store2
writes_on store1
switch_on store2
await_mirrors

step "its host loses power, and it starts on the other"
page store1 autostart
cut_power store1
rejects store2 'virsh start web' 'cairn volume detach db --host store1'
page store2 takeover
writes_on store2

step "the old host returns, and cannot start it"
switch_on store1
eventually store1 'journalctl -b -u libvirtd | grep "cairn volume detach db --host store2"'
on store1 <<<'[[ $(virsh domstate web) == "shut off" ]]; virsh autostart web --disable'
page store2 autostart
writes_on store2

for name in store1 store3 store2; do
  step "$name reboots"
  await_mirrors
  restart "$name"
  writes_on store2
done

step "all machines reboot"
await_mirrors
restart store1 store2 store3
writes_on store2
(($(grep -c 'reboot: Power down' "$console") == 2)) || die "the guest has not shut down with its host"

step "all machines lose power, and the guest's host returns first"
await_mirrors
cut_power store1 store2 store3
switch_on store2
eventually store2 'grep -s "^cairn.*libvirt-hook.prepare" -a /proc/[0-9]*/cmdline'
switch_on store1 store3
writes_on store2

step "its file system is clean, and its backup is restored"
shut_down store2
check_console
check_file_system store2
echo "$(last_commit) commits in $(grep -c '^booted' "$console") boots"
: >"$console"
page store2 restore
writes_on store2
rows=$(sed -n 's/^booted with \([0-9]*\) rows.*/\1/p' "$console")
((before_backup <= rows && rows <= after_backup + 10)) || die "the restored disk has $rows rows; want $before_backup to $after_backup"
shut_down store2
check_file_system store2
cut_power store1 store2 store3
