# shellcheck shell=bash disable=SC2154,SC2034 # machines.sh sets the variables, and the parts read the secrets
# Part of the package test: follows a page of the manual word for word, on machines in one network.

# plan PAGE LIMIT writes $work/plan, each line of which is a machine and a command. A code block without
# machines belongs to none, and so fails.
plan() {
  awk '/^<!-- (tutorial|total-loss|two-servers):/ { n = split($0, word) - 1 }
    /^```/ { code = !code; if (!code) n = 0; else if (!n) print "nowhere", $0; next }
    code { for (i = 3; i <= n; i++) print word[i], $0 }' "$1" >"$work/plan"
  commands=$(wc -l <"$work/plan")
  ((commands <= $2)) || die "$1 has $commands commands; the limit is $2"
  ! grep -E '^nowhere|[;&|<>`]|\$\(|restart|reload' "$work/plan" || die "each line of $1 must be one command on named machines, without an edit or a restart"
}

# office creates the network of the pages, with its mail server and its storage for backups.
office() {
  [[ ! -d $work/backup ]] || return 0
  /usr/bin/python3 -c 'import aiosmtpd' || die "the mail server is missing; install the package python3-aiosmtpd"
  ip link add office address 02:00:00:00:00:fe up type bridge
  ip address add 192.168.10.254/24 dev office
  openssl req -x509 -newkey ed25519 -nodes -subj /CN=mail -addext subjectAltName=DNS:mail.example.com -keyout "$work/mail.key" -out "$work/mail.pem" 2>/dev/null
  /usr/bin/python3 -u -m aiosmtpd -n -l 192.168.10.254:587 --tlscert "$work/mail.pem" --tlskey "$work/mail.key" >>"$work/mails" &
  mkdir "$work/backup"
}

# office_machine NAME NUMBER boots an empty machine in that network.
office_machine() {
  disk "$1-disk" 8G ext4 # The health of a pool must not depend on how full this host is.
  storage_machine "$1" office "192.168.10.$2/24" --bind "$work/backup:/mnt/backup" --bind "$work/$1-disk:/srv"
  echo 'APT::Get::Assume-Yes "true";' >"$work/$1/etc/apt/apt.conf.d/yes" # answers its prompt
  echo '192.168.10.254 mail.example.com' >>"$work/$1/etc/hosts"
  install -D -m 644 "$work/mail.pem" "$work/$1/etc/ssl/certs/mail.pem"
}

# stores PREFIX COUNT boots empty machines for storage.
stores() {
  local n
  for ((n = 1; n <= $2; n++)); do
    office_machine "$1store$n" "$n"
    # The machines have no network, so Debian's packages are installed already. Installing Samba
    # starts it.
    on "$1store$n" <<<'systemctl unmask smbd nmbd; systemctl enable --now smbd'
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
      *'access allow'*) { grep -oE '\b[A-Z2-7]{20,}\b' "$output" || echo "${login-}"; } | sed -n 1p >"$work/password" ;;
      *'repository add'*) repository_password=$(grep -oE '\b[0-9a-f]{40}\b' "$output") ;;
      *'cluster backup-schedule'*) passphrase=$(grep -oE 'state-[0-9a-f]+' "$output") ;;
    esac
  done <"$work/plan"
}
