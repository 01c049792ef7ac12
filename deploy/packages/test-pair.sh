# shellcheck shell=bash disable=SC2154 # machines.sh and pages.sh set the variables
# Part of the package test: follows the page about two servers and a witness, and then fails the
# cable, the witness and a server.

(($(wc -w <docs/two-servers.md) <= $(wc -w <docs/tutorial.md))) || die "docs/two-servers.md must not be longer than the tutorial"
plan docs/two-servers.md 22
step "two servers, a cable and a witness for the $commands commands of their page"
office
rm -rf "$work/backup/cairn"
: >"$work/mails"
ip neighbour flush dev office
stores pair- 2
office_machine pair-witness 3
ip link add cable netns pair-store1 type veth peer name cable netns pair-store2
for n in 1 2; do
  ip -n "pair-store$n" address add "10.9.0.$n/30" dev cable
  ip -n "pair-store$n" link set cable up
done

step "the page about two servers"
follow pair-
cp "$work/password" "$work/pair-store2/root"

step "what that page promises"
on pair-store2 <<'END'
cairn cluster admin
head -c 4M /dev/urandom >data
cat >lib.sh <<'LIB'
smb() { smbclient //192.168.10.100/docs -U "ann%$(cat password)" "$@"; }
is_mirrored() { [[ $(cairn replica list "$1" | grep -cw in_sync) == 1 ]]; }
is_on_store1() { cairn replica list "$1" | grep -w active | grep -w store1; }
received() { awk '$1 == "cable:" { print $2 }' /proc/net/dev; }
write_at() { timeout 120 dd if=data of="$(cat device)" bs=4M seek="$1" oflag=direct conv=fsync; }
LIB
END
eventually pair-store2 '. lib.sh; is_mirrored docs; is_mirrored volume/db; smb -c "put data early"; cairn status'

step "one command restarts the three services"
on pair-store2 <<<'timeout 600 cairn cluster restart --yes'
cat "$output"
for name in pair-store1 pair-store2; do
  on "$name" <<<'[[ $(systemctl show --value -p NRestarts cairn) == 1 ]]; systemctl is-active cairn'
done
on pair-witness <<<'[[ $(journalctl -u cairn-witness | grep -c "node is a member") -ge 2 && $(systemctl is-active cairn-witness) == active ]]'
eventually pair-store2 '. lib.sh; smb -c "get early back"; cmp data back; cairn status'

step "the share and the volume work, and use the cable"
eventually pair-store2 '. lib.sh; for name in docs volume/db; do is_on_store1 $name || cairn share promote $name --to store1; is_mirrored $name; done'
eventually pair-store2 '. lib.sh; is_on_store1 docs; is_on_store1 volume/db; smb -c "put data"; cairn status'
eventually pair-store2 'for name in docs volume/db; do cairn backup list offsite $name -o name | grep .; done'
on pair-store2 <<'END'
. lib.sh
cairn volume attach db --here >device
before=$(received)
write_at 0
(($(received) - before >= 4 << 20))
END

step "the witness fails, and is replaced"
on pair-witness <<<'[[ $(stat -c %U "/proc/$(systemctl show --value -p MainPID cairn-witness)") == cairn-witness ]]; cairn status'
power_off pair-witness
await "the mail about the witness" grep 'witness is down' "$work/mails"
on pair-store2 <<<'. lib.sh; write_at 1; smb -c "put data second"'
office_machine new-witness 4 # with the same host name
on pair-store1 <<<'cairn node token create'
on new-witness <<<"apt-get install ./cairn_*.deb; cairn node join $(grep '^ey' "$output") --witness --start"
eventually pair-store2 'cairn status'

step "the cable is cut"
ip -n pair-store1 link set cable down
on pair-store2 <<<'. lib.sh; write_at 2'
eventually pair-store2 '. lib.sh; is_mirrored docs; is_mirrored volume/db; ! cairn status >status; cat status; grep "second network" status'

step "the first server is switched off while it serves the share and the volume"
power_off pair-store1
eventually pair-store2 '. lib.sh; smb -c "get second back; put data third"; cmp data back'
on pair-store2 <<'END'
. lib.sh
write_at 3
timeout 120 dd if="$(cat device)" bs=4M count=4 iflag=direct | cmp <(cat data data data data)
cairn volume detach db --here
END
await "the mail about the last copy" grep 'no other' "$work/mails"
power_off pair-store2
power_off new-witness
