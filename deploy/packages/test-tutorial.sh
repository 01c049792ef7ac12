# shellcheck shell=bash disable=SC2154 # machines.sh sets the variables
# Part of the package test: follows the tutorial on three machines, and switches the first one off.
# Then it destroys all three, and follows the page about a total loss on new ones.

# plan PAGE LIMIT writes $work/plan, each line of which is a machine and a command. A code block without
# machines belongs to none, and so fails.
plan() {
  awk '/^<!-- (tutorial|total-loss):/ { n = split($0, word) - 1 }
    /^```/ { code = !code; if (!code) n = 0; else if (!n) print "nowhere", $0; next }
    code { for (i = 3; i <= n; i++) print word[i], $0 }' "$1" >"$work/plan"
  commands=$(wc -l <"$work/plan")
  ((commands <= $2)) || die "$1 has $commands commands; the limit is $2"
  ! grep -E '^nowhere|[;&|<>`]|\$\(|restart|reload' "$work/plan" || die "each line of $1 must be one command on named machines, without an edit or a restart"
}

# stores PREFIX boots three empty machines.
stores() {
  local n name
  for n in 1 2 3; do
    name=$1store$n
    disk "$name-disk" 8G ext4 # The health of a pool must not depend on how full this host is.
    storage_machine "$name" office "192.168.10.$n/24" --bind "$work/backup:/mnt/backup" --bind "$work/$name-disk:/srv"
    # The machines have no network, so Debian's packages are installed already. Installing Samba
    # starts it.
    on "$name" <<<'systemctl unmask smbd nmbd; systemctl enable --now smbd'
    echo 'APT::Get::Assume-Yes "true";' >"$work/$name/etc/apt/apt.conf.d/yes" # answers its prompt
    echo '192.168.10.254 mail.example.com' >>"$work/$name/etc/hosts"
    install -D -m 644 "$work/mail.pem" "$work/$name/etc/ssl/certs/mail.pem"
  done
}

# at_terminal NAME COMMAND ANSWER... runs a command that asks questions.
at_terminal() { on "$1" <<<"printf '%s\n' ${*:3} | timeout 300 script --quiet --return --command '$2' /dev/null"; }

# follow PREFIX runs the plan, and notes the secrets that a reader would.
follow() {
  local name command tokens=()
  while read -r name command; do
    name=$1$name
    echo "$name: $command"
    if [[ $command == *TOKEN* ]]; then
      command=${command/TOKEN/${tokens[0]}}
      tokens=("${tokens[@]:1}")
    fi
    case $command in
      *'cluster rebuild'*) at_terminal "$name" "$command" "$repository_password" "$passphrase" y ;;
      *'cairn status') eventually "$name" "$command >status || true; cat status; grep -q 'valid again' status; ! grep -qE '^(share|volume)/' status" ;;
      *confirm-restore)
        [[ -z $(find "$work/backup" -newer "$work/lost") ]] || die "the repository has changed before the confirmation"
        at_terminal "$name" "$command" y
        ;;
      *) on "$name" <<<"$command" ;;
    esac
    case $command in
      *'token create'*) tokens+=("$(grep '^ey' "$output")") ;;
      *'user add'*) login=$(sed -n 's/^password: //p' "$output") ;;
      *'access allow'*) grep -oE '\b[A-Z2-7]{20,}\b' "$output" | sed -n 1p >"$work/store3/root/password" ;;
      *'repository add'*) repository_password=$(grep -oE '\b[0-9a-f]{40}\b' "$output") ;;
      *'cluster backup-schedule'*) passphrase=$(grep -oE 'state-[0-9a-f]+' "$output") ;;
    esac
  done <"$work/plan"
}

log_in() {
  curl --silent --show-error --fail --insecure --noproxy '*' --output /dev/null \
    --data "{\"user\": \"ann\", \"password\": \"$login\"}" https://192.168.10.1:7452/console/session || die "Ann cannot log in"
}

plan docs/tutorial.md 22
step "three machines and a mail server for the $commands commands of the tutorial"
/usr/bin/python3 -c 'import aiosmtpd' || die "the mail server is missing; install the package python3-aiosmtpd"
ip link add office address 02:00:00:00:00:fe up type bridge
ip address add 192.168.10.254/24 dev office
openssl req -x509 -newkey ed25519 -nodes -subj /CN=mail -addext subjectAltName=DNS:mail.example.com -keyout "$work/mail.key" -out "$work/mail.pem" 2>/dev/null
/usr/bin/python3 -u -m aiosmtpd -n -l 192.168.10.254:587 --tlscert "$work/mail.pem" --tlskey "$work/mail.key" >"$work/mails" &
mkdir "$work/backup"
stores ''

step "the tutorial"
follow ''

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
cairn export --project team >before.yaml
END
power_off store2
power_off store3
stores new-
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
for n in 1 2 3; do on "new-store$n" <<<'systemctl stop cairn'; done
