# shellcheck shell=bash disable=SC2154 # machines.sh sets the variables
# Part of the package test: follows the tutorial on three machines, and switches the first one off.
# Then it destroys all three, and follows the page about a total loss on new ones.

log_in() {
  curl --silent --show-error --fail --insecure --noproxy '*' --output /dev/null \
    --data "{\"user\": \"ann\", \"password\": \"$login\"}" https://192.168.10.1:7452/console/session || die "Ann cannot log in"
}

plan docs/tutorial.md 22
step "three machines and a mail server for the $commands commands of the tutorial"
office
# A file server changes the settings of its network namespace, as on a real machine.
export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
stores '' 3

step "the tutorial"
follow ''
cp "$work/password" "$work/store3/root"

step "what the tutorial promises"
on store3 <<'END'
cairn cluster admin
cairn volume create db --size 1GiB --type mirrored --project team
head -c 4096 /dev/urandom >data
cat >lib.sh <<'LIB'
smb() { smbclient //192.168.10.100/docs -U "ann%$(cat password)" "$@"; }
is_mirrored() { [[ $(cairn replica list "$1" --project team | grep -cw in_sync) == 2 ]]; }
is_on_store1() { cairn replica list "$1" --project team | grep -w active | grep -w store1; }
LIB
END
eventually store3 '. lib.sh; [[ $(cairn node list | grep -cw up) == 3 ]]; is_mirrored docs; is_mirrored volume/db; smb -c "put data"'
eventually store3 'cairn snapshot list docs --project team -o name | grep .; cairn schedule list docs --project team | grep -w 1h'
eventually store3 'for name in docs volume/db; do cairn backup list offsite $name --project team -o name | grep .; done'
[[ $(ls "$work/backup/cairn/snapshots") ]] || die "the repository has no backup"
log_in
eventually store2 'cairn status'

step "the first machine is switched off while it serves the share and the volume"
eventually store3 '. lib.sh; for name in docs volume/db; do is_on_store1 $name || cairn share promote $name --to store1 --project team; is_mirrored $name; done'
on store3 <<<'cairn volume attach db --here --project team >device; dd if=data of="$(cat device)" bs=4096 oflag=direct conv=fsync'
eventually store3 '. lib.sh; is_on_store1 docs; is_on_store1 volume/db; cairn status'
! grep 'is down' "$work/mails" || die "a mail reports a machine that runs"
power_off store1
await "the mail about store1" grep 'node store1 is down' "$work/mails"
eventually store3 '. lib.sh; smb -c "get data back; put data again"; cmp data back'
on store3 <<'END'
timeout 120 dd if="$(cat device)" bs=4096 count=1 iflag=direct | cmp data
timeout 120 dd if=data of="$(cat device)" bs=4096 seek=1 oflag=direct conv=fsync
cairn volume detach db --here --project team
END
# 1 and 2 mean degraded and at risk; 3 would mean that the command got no response.
eventually store2 'code=0; cairn status >status || code=$?; cat status; ((code == 1 || code == 2)); grep -q "store1 is down" status'
cat "$output"

step "all three machines are destroyed"
on store3 <<'END'
for name in docs volume/db; do cairn backup create $name --to offsite --project team; done # as in the next night
cairn cluster backup-schedule 1h --to offsite # The last saved state lacks the volume.
cairn export --project team >before.yaml
END
power_off store2
power_off store3
stores new- 3
touch "$work/lost"
ip neighbour flush dev office
cp "$work"/store3/root/{data,password,lib.sh,before.yaml} "$work/new-store1/root" # what the clients know

step "the page about a total loss"
plan docs/operations/total-loss.md $((6 + 8)) # the installation, and eight commands
follow new-

step "what that page promises"
eventually new-store1 '. lib.sh; is_mirrored docs; is_mirrored volume/db; cairn status | grep "state was last saved"'
on new-store1 <<'END'
. lib.sh
smb -c "get again back; put data afterwards"
cmp data back
cairn volume attach db --here --project team >device
timeout 120 dd if="$(cat device)" bs=4096 count=2 iflag=direct | cmp <(cat data data)
cairn volume detach db --here --project team
cairn export --project team | diff before.yaml -
cairn backup create docs --to offsite --project team
cairn alert test ops
END
log_in
for n in 1 2 3; do
  on "new-store$n" <<<'systemctl stop cairn'
  power_off "new-store$n" # Another part may need its address.
done
unset SYSTEMD_NSPAWN_API_VFS_WRITABLE
