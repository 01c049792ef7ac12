# shellcheck shell=bash disable=SC2154 # machines.sh sets the variables
# Part of the package test: follows the tutorial on three machines, and switches the first one off.

# Each line of the plan is a machine and a command. A code block without machines belongs to none,
# and so fails.
awk '/^<!-- tutorial:/ { n = split($0, word) - 1 }
  /^```/ { code = !code; if (!code) n = 0; else if (!n) print "nowhere", $0; next }
  code { for (i = 3; i <= n; i++) print word[i], $0 }' docs/tutorial.md >"$work/plan"
commands=$(wc -l <"$work/plan")
((commands <= 20)) || die "the tutorial has $commands commands; the limit is 20"
! grep -E '^nowhere|[;&|<>`]|\$\(|restart|reload' "$work/plan" || die "each line of the tutorial must be one command on named machines, without an edit or a restart"

step "three machines for the $commands commands of the tutorial"
ip link add office up type bridge
mkdir "$work/backup"
for n in 1 2 3; do
  disk "disk$n" 8G ext4 # The health of a pool must not depend on how full this host is.
  storage_machine "store$n" office "192.168.10.$n/24" --bind "$work/backup:/mnt/backup" --bind "$work/disk$n:/srv"
  # The machines have no network, so Debian's packages are installed already. Installing Samba
  # starts it.
  on "store$n" <<<'systemctl unmask smbd nmbd; systemctl enable --now smbd'
  echo 'APT::Get::Assume-Yes "true";' >"$work/store$n/etc/apt/apt.conf.d/yes" # answers its prompt
done

step "the tutorial"
tokens=()
while read -r name command; do
  echo "$name: $command"
  if [[ $command == *TOKEN* ]]; then
    command=${command/TOKEN/${tokens[0]}}
    tokens=("${tokens[@]:1}")
  fi
  on "$name" <<<"$command"
  case $command in
    *'token create'*) tokens+=("$(grep '^ey' "$output")") ;;
    *'user add'*) login=$(sed -n 's/^password: //p' "$output") ;;
    *'access allow'*) grep -oE '\b[A-Z2-7]{20,}\b' "$output" | sed -n 1p >"$work/store3/root/password" ;;
  esac
done <"$work/plan"

step "what the tutorial promises"
on store3 <<'END'
cairn cluster admin
head -c 4096 /dev/urandom >data
cat >lib.sh <<'LIB'
smb() { smbclient //192.168.10.100/team~docs -U "team+ann%$(cat password)" "$@"; }
is_mirrored() { [[ $(cairn replica list "$1" --project team | grep -cw in_sync) == 2 ]]; }
is_on_store1() { cairn replica list "$1" --project team | grep -w active | grep -w store1; }
LIB
END
eventually store3 '. lib.sh; [[ $(cairn node list | grep -cw up) == 3 ]]; is_mirrored docs; is_mirrored volume/db; smb -c "put data"'
eventually store3 'cairn snapshot list docs --project team -o name | grep .; cairn schedule list docs --project team | grep -w 1h'
eventually store3 'for name in docs volume/db; do cairn backup list offsite $name --project team -o name | grep .; done'
[[ $(ls "$work/backup/cairn/snapshots") ]] || die "the repository has no backup"
ip netns exec store3 curl --silent --show-error --fail --insecure --noproxy '*' --output /dev/null \
  --data "{\"user\": \"ann\", \"password\": \"$login\"}" https://192.168.10.1:7452/console/session || die "Ann cannot log in"
eventually store2 'cairn status'

step "the first machine is switched off while it serves the share and the volume"
eventually store3 '. lib.sh; for name in docs volume/db; do is_on_store1 $name || cairn share promote $name --to store1 --project team; is_mirrored $name; done'
on store3 <<<'cairn volume attach db --here --project team >device; dd if=data of="$(cat device)" bs=4096 oflag=direct conv=fsync'
eventually store3 '. lib.sh; is_on_store1 docs; is_on_store1 volume/db; cairn status'
ip link set store1 down
kill -KILL "${init[store1]}"
unset 'init[store1]'
eventually store3 '. lib.sh; smb -c "get data back; put data again"; cmp data back'
on store3 <<'END'
timeout 120 dd if="$(cat device)" bs=4096 count=1 iflag=direct | cmp data
timeout 120 dd if=data of="$(cat device)" bs=4096 seek=1 oflag=direct conv=fsync
cairn volume detach db --here --project team
END
# 1 and 2 mean degraded and at risk; 3 would mean that the command got no response.
eventually store2 'code=0; cairn status >status || code=$?; cat status; ((code == 1 || code == 2)); grep -q "store1 is down" status'
cat "$output"
for name in store2 store3; do on "$name" <<<'systemctl stop cairn'; done
