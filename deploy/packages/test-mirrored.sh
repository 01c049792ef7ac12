# shellcheck shell=bash disable=SC2154 # machines.sh sets the variables
# Part of the package test: three machines with plain directories serve a member's mirrored shares.

step "three machines with Ganesha and Samba"
ip link add lan up type bridge
for n in 1 2 3; do
  storage_machine "m$n" lan "10.1.0.$n/24"
  on "m$n" <<END
apt-get install -y ./cairn_*.deb
cat >/etc/cairn/cairn.toml <<TOML
name = "m$n"
data_dir = "/var/lib/cairn"
listen = "10.1.0.$n:7450"
gossip = "10.1.0.$n:7451"
http = "10.1.0.$n:7452"
[smb]
[nfs]
server = "ganesha"
grace = "3s"
[[pool]]
name = "data"
driver = "dir"
path = "/srv/cairn"
TOML
END
  if ((n == 1)); then
    on m1 <<<'cairn cluster init --config /etc/cairn/cairn.toml --patience 3; install -D -m 600 /var/lib/cairn-admin.toml ~/.config/cairn/config.toml'
  else
    on m1 <<<"cairn node token create --name m$n >token"
    cp "$work/m1/root/token" "$work/m$n/root"
    on "m$n" <<<'cairn node join - --config /etc/cairn/cairn.toml <token'
  fi
  on "m$n" <<<'systemctl enable --now cairn'
done
eventually m1 '[[ $(cairn pool list -o name | wc -l) == 3 ]]'

step "a project member creates mirrored shares"
on m1 <<'END'
cairn address-range add lan 10.1.0.100-10.1.0.199/24
cairn user create bob --role member --project web --out member.toml
cat >lib.sh <<'LIB'
export CAIRN_CONFIG=~/member.toml CAIRN_ADDR=10.1.0.1:7450,10.1.0.2:7450,10.1.0.3:7450
field() { sed -n "s/.*\"$1\": *\"\([^\"]*\)\".*/\1/p" | sed -n 1p; }
url() { cairn share show "$1" -o json | field url; }
nfs() { echo "nfs://$(url team | tr -d :)/data?version=4"; }
smb() { smbclient "$(url docs | sed 's/^smb://')" -U "web+bob%$(cat bob)" "$@"; }
all_served() { timeout 10 nfs-cat "$(nfs)" | cmp data && smb -c 'get data back' && cmp data back; }
all_in_sync() { [[ $({ cairn replica list team && cairn replica list docs; } | grep -cw in_sync) == 4 ]]; }
LIB
. lib.sh
head -c 1000 /dev/urandom >data
cairn share create team --size 1GiB --type mirrored-share --proto nfs
cairn access allow team ip 10.1.0.0/24 rw
cairn share create docs --size 1GiB --type mirrored-share --proto smb
cairn access allow docs user bob rw -o json | field password >bob
smb -c 'put data'
END
eventually m1 '. lib.sh; nfs-cp data "$(nfs)"' # after the grace period

# holder SHARE prints the machine that has mounted the share.
holder() {
  eventually m1 '. lib.sh; all_served; all_in_sync'
  on m1 <<<". lib.sh; cairn share show $1 -o json | field id"
  for n in 1 2 3; do ! grep -qF "/$(<"$output")-" "/proc/${init[m$n]}/mounts" || echo "m$n"; done
}

step "each machine serves the shares"
for name in m1 m2 m3 m1; do
  for share in team docs; do
    [[ $(holder "$share") == "$name" ]] || on m1 <<<"cairn share promote $share --project web --to $name --yes"
    [[ $(holder "$share") == "$name" ]] || die "$name does not serve $share"
  done
done

step "the unit stops while it has a share mounted"
for share in team docs; do
  name=$(holder "$share")
  on "$name" <<'END'
time timeout 20 systemctl stop cairn
[[ $(systemctl show --value -p Result cairn) == success ]]
if grep /run/cairn/volumes /proc/mounts || grep -xE 'ganesha.nfsd|smbd' /proc/[0-9]*/comm; then false; fi
END
  grep real "$output"
  eventually m1 '. lib.sh; all_served'
  on "$name" <<<'systemctl start cairn'
done

step "the server is killed"
name=$(holder team)
on "$name" <<<'kill -KILL "$(systemctl show --value -p MainPID cairn)"'

step "a machine powers off while it has a share mounted"
name=$(holder team)
on "$name" <<<'systemctl --no-block poweroff'
timeout 30 tail --pid "${init[$name]}" -f /dev/null || die "$name does not power off"
unset "init[$name]"
for name in m1 m2 m3; do [[ ! ${init[$name]:-} ]] || on "$name" <<<'systemctl stop cairn'; done
