# shellcheck shell=bash disable=SC2154 # machines.sh sets the variables
# Part of the package test: runs the manual's commands on three clean machines.

# page MARK prints the manual's code blocks that are tagged with MARK.
page() {
  awk -v mark="$1" '/^<!-- install:/ { on = index($0 " ", " " mark " ") } /^```/ { code = !code; on = on && code; next } code && on' docs/operations/{install,nodes,disaster,ca,monitoring}.md
}

# joins NUMBER boots another machine and joins it to the cluster.
joins() {
  machine "n$1" clean
  page token | on n1
  cp "$work/n1/root/token" "$work/n$1/root"
  { page one | sed -n 's/^apt-get install/& -y/p' && page two; } | sed "s/n1/n$1/; s/10\.0\.0\.1/10.0.0.$1/" | on "n$1"
}

# up NUMBER checks that exactly NUMBER nodes are up and that the share can be shown.
up() {
  on n1 <<<'cairn node list; cairn share show docs'
  [[ $(grep -c ' up ' "$output") == "$1" ]] || { cat "$output" >&2 && die "expected $1 nodes to be up"; }
}

step "the first machine"
machine n1 clean
page one | sed 's/^apt-get install/& -y/' | on n1
on n1 <<<'cairn share create docs --size 1MiB; cairn --version; test "$(stat -c %s /usr/bin/cairn)" -lt 72000000'

step "two more machines"
joins 2
joins 3
up 3

step "CA rotation"
page ca | sed 's/ca finish/& --yes/' | on n1
up 3

step "alerts"
cp "$(command -v prometheus)" "$(command -v promtool)" "$work/n1/usr/local/bin" # the machines have no network, so copy the host's binaries
{ echo 'global: {scrape_interval: 1s, evaluation_interval: 1s}' && page prometheus.yml; } >"$work/n1/root/prometheus.yml"
page prometheus | on n1
on n1 <<<'sed -i "s/for: 1m/for: 2s/" alerts.yaml; setsid prometheus --config.file=prometheus.yml >prometheus.log 2>&1 & echo $! >prometheus.pid'
alert() {
  for _ in {1..60}; do
    on n1 <<<'promtool query instant http://127.0.0.1:9090 "ALERTS{alertstate=\"firing\"}" || true'
    ! grep "\"$1\"" "$output" || return 0
    sleep 1
  done
  cat "$work/n1/root/prometheus.log" >&2
  die "alert $1 did not fire"
}

step "a backup of the state"
page backup | on n1
on n1 <<<'rm /mnt/backup/*; systemctl start cairn-backup.service' # the service that the timer starts

step "most voters are lost"
for name in n2 n3; do on "$name" <<<'systemctl stop cairn; rm -r /var/lib/cairn'; done
alert CairnNodeDown
on n1 <<<'kill "$(cat prometheus.pid)"'
page recover | sed '/dry-run/! s/--lost/--yes --lost/' | on n1
up 1
page forget | sed 's/$/ --yes/' | on n1

step "all data directories are lost"
on n1 <<<'systemctl disable --now cairn; rm -r /var/lib/cairn' # as on a new system
saved=$(cd "$work/n1/mnt/backup" && ls)
page restore | sed "s/berlin-[^ ]*\.cairn/$saved/; s/--node/--yes --passphrase-file \/etc\/cairn\/passphrase --node/; s/^export/# &/" | on n1
on n1 <<<'systemctl is-enabled cairn; install -D -m 600 /var/lib/cairn-restored.toml ~/.config/cairn/config.toml'
for name in n2 n3; do
  page rejoin | sed -n "s/ *# on n1$//p" | sed "s/n2/$name/" | on n1
  cp "$work/n1/root/token" "$work/$name/root"
  page rejoin | sed -n "s/ *# on n2$//p" | on "$name"
done
up 3

step "the demo, with the restrictions of the unit, and without nbdcopy and restic"
cp bin/cairn-demo "$work/n1/root"
on n1 <<'END'
mkdir -p tree/1 # the demo needs 10,000 files; small ones keep it short
find /usr/share -type f -printf '%s %p\n' | sort -n | sed -n '1,2500s/^[0-9]* //p' | xargs -d '\n' cp --parents -t tree/1
for i in 2 3 4; do cp -r tree/1 tree/$i; done
# It works in /var/tmp, because /tmp is a tmpfs that is too small for its shares.
sed -e '/^Exec/d; /^Restart/d; /^Watchdog/d; /^TimeoutStart/d' \
  -e 's|^Type=.*|Type=oneshot\nStandardOutput=file:/root/demo.out\nExecStart=/root/cairn-demo --cairn /usr/bin/cairn --dir /var/tmp --source /root/tree --parallel 4|' \
  /usr/lib/systemd/system/cairn.service >/run/systemd/system/cairn-demo.service
systemctl daemon-reload
systemctl start cairn-demo || { cat demo.out; false; }
grep "Cairn's own NBD client" demo.out
grep 'skipped: restic' demo.out
rm -r cairn-demo tree
tail -n 1 demo.out
END
tail -n 1 "$output"

step "a locked cluster"
for name in n1 n2 n3; do
  on "$name" <<<'head -c 32 /dev/urandom | base64 >/run/secret; sed -i "1i unlock_command = \"cat /run/secret\"" /etc/cairn/cairn.toml'
done
on n1 <<<'head -c 32 /dev/urandom | base64 >recovery; cairn cluster lock --passphrase-file recovery'
cp "$work/n1/root/recovery" "$work/n3/root"
on n3 <<'END'
rm /run/secret
systemctl restart --no-block cairn
timeout 60 sh -c 'until systemctl status cairn | grep -q "Locked; waiting"; do sleep 1; done'
cairn node unlock --passphrase-file recovery
systemctl start cairn
END

step "the units"
on n1 <<<'systemd-analyze verify --man=no cairn.service cairn-witness.service cairn-backup.service cairn-backup.timer'

step "upgrade"
on n2 <<<'cd /tmp; dpkg-deb -R ~/cairn_*.deb new; sed -i "s/^Version: .*/&.1/" new/DEBIAN/control; rm ~/cairn_*.deb; dpkg-deb -Zgzip -z1 -b new ~/cairn_new.deb; rm -r new'
echo '# of the operator' >>"$work/n2/etc/cairn/cairn.toml"
page upgrade | sed 's/^apt-get install/& -y/' | on n2
grep -q 'until it is restarted' "$output" || die "the upgrade does not report that the old server is still running"

step "removal and reinstallation"
page remove | sed 's/remove/& -y/' | on n2
[[ ! -e $work/n2/usr/bin/cairn ]] || die "the binary still exists after removal"
grep -q 'of the operator' "$work/n2/etc/cairn/cairn.toml" || die "removal deleted the configuration"
on n2 <<<'apt-get install -y ./cairn_new.deb; systemctl start cairn'
up 3

step "purge"
page purge | sed 's/purge/& -y/' | on n2
grep -q '/var/lib/cairn stays' "$output" || die "purge does not report the data that it keeps"
[[ -d $work/n2/var/lib/cairn/identity && -d $work/n2/srv/cairn-pool ]] || die "purge has deleted data"
left=$(find "$work/n2"/{etc,usr} -xdev -iname '*cairn*' ! -name Pitcairn)
[[ -z $left ]] || die "purge leaves $left"
step "the archive"
cp bin/packages/cairn-*-linux-"$(dpkg --print-architecture)".tar.gz "$work/n2/root"
page archive | on n2
on n2 <<<'sed -i "1i unlock_command = \"cat /run/secret\"" /etc/cairn/cairn.toml' # The purge has removed it.
on n2 <<<'cairn server --check --config /etc/cairn/cairn.toml; test -x /usr/bin/cairn'
