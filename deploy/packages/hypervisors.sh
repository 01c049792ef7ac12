# shellcheck shell=bash disable=SC2154,SC2034 # machines.sh sets the variables, and reads storage_root
# Part of the package test: storage nodes that run libvirt, set up by docs/virtual-machines.md.

storage_root=$hypervisor_root
shared=$work/shared # /mnt/backup on each machine

# page NAME BLOCK runs a code block of the page on a machine, with the volume type of this site.
page() {
  local commands
  commands=$(sed -n "/^<!-- libvirt: $2 -->$/,/^\`\`\`$/p" docs/virtual-machines.md | sed "1,2d; \$d; s/--type mirrored/--type $type/")
  [[ $commands ]] || die "docs/virtual-machines.md has no block $2"
  on "$1" <<<"$commands"
}

# hypervisor NAME NUMBER boots a machine whose Cairn data is on a disk of its own.
hypervisor() {
  disk "$1-disk" 8G ext4
  mkdir -m 700 "$work/$1-disk/"{srv,state}
  storage_machine "$1" office "192.168.10.$2/24" --bind "$shared:/mnt/backup" --bind "$work/$1-disk/srv:/srv" --bind "$work/$1-disk/state:/var/lib/cairn"
  install -D -m 600 "$work/key" "$work/$1/root/.ssh/id_ed25519"
  cp "$work/key.pub" "$work/$1/root/.ssh/authorized_keys"
  on "$1" <<'END'
apt-get install -y ./cairn_*.deb
printf '192.168.10.%s store%s\n' 1 1 2 2 3 3 >>/etc/hosts
echo 'StrictHostKeyChecking accept-new' >.ssh/config
# A container has no control of devices, and shares the firmware's UUID.
echo 'cgroup_controllers = []' >>/etc/libvirt/qemu.conf
echo "host_uuid = \"$(</proc/sys/kernel/random/uuid)\"" >>/etc/libvirt/libvirtd.conf
END
}

# site TYPE creates a cluster for the volume type pair or mirrored. store1 and store2 run guests.
site() {
  local n witness=
  type=$1
  [[ $type != pair ]] || witness=--witness
  mkdir "$shared"
  ssh-keygen -q -t ed25519 -N '' -f "$work/key"
  ip link add office up type bridge
  for n in 1 2 3; do hypervisor "store$n" "$n"; done
  on store1 <<<"cairn cluster init --start --patience ${PATIENCE:-3}; cairn node token create"
  on store2 <<<"cairn node join $(grep '^ey' "$output") --start"
  on store1 <<<'cairn node token create'
  on store3 <<<"cairn node join $(grep '^ey' "$output") $witness --start"
  on store2 <<<'cairn cluster admin'
  eventually store1 "[[ \$(cairn pool list -o name | wc -l) == $((${#witness} ? 2 : 3)) ]]; cairn status"
  page store1 user
  page store1 hook
  page store2 hook
}

# define NAME GUEST [XML] defines a guest without disks. XML names its kernel.
define() {
  cat >"$work/$1/root/$2-domain.xml" <<END
<domain type='qemu' xmlns:qemu='http://libvirt.org/schemas/domain/qemu/1.0'>
  <name>$2</name>
  <memory unit='MiB'>160</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type>${3:-}</os>
  <features><acpi/></features>
  <on_reboot>destroy</on_reboot>
  <devices>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
    <serial type='file'><source path='/mnt/backup/$2.console' append='on'/></serial>
  </devices>
  <!-- Without KVM, QEMU 7.2 migrates stale pages if the memory is a multiple of 256 KiB. -->
  <qemu:commandline>
    $(printf "<qemu:arg value='%s'/>" -object memory-backend-ram,id=odd,size=163848k -machine memory-backend=odd -m 163848k)
  </qemu:commandline>
</domain>
END
  on "$1" <<<"virsh define $2-domain.xml"
}

# rejects NAME COMMAND TEXT expects a command to fail with a message.
rejects() {
  ! try "$1" <<<"$2" || die "$1: $2 has succeeded"
  grep -F -- "$3" "$output" || { cat "$output" >&2 && die "$1: $2 does not report: $3"; }
}

# hosts_are VOLUME HOST... waits until exactly these hosts have the volume attached.
hosts_are() {
  local name=store1
  [[ ${init[store1]:-} ]] || name=store2
  eventually "$name" "hosts=\$(cairn volume attachments $1 -o name | xargs); echo \"attached: \$hosts\"; [[ \$hosts == '${*:2}' ]]"
}
