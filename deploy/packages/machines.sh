# shellcheck shell=bash disable=SC2154 # the script `test` sets the variables
# Part of the package test: machines that boot a real systemd with systemd-nspawn. They share the
# test's network namespace, which has only loopback.

work=$(mktemp -d)
output=$work/output
declare -A init=() # process ID of each machine's systemd
declare -A booting=()
cgroups=()
disks=()

cleanup() {
  local status=$? name job group dir
  for name in "${!init[@]}"; do
    ((status == 0)) || { echo "--- journal of $name" && nsenter -a -t "${init[$name]}" journalctl -u 'cairn*' -n 25 --no-pager; } >&2 || true
    kill -KILL "${init[$name]}" 2>/dev/null || true
  done
  for job in $(jobs -p); do kill "$job" 2>/dev/null || true; done # machines that are still booting
  wait
  for group in "${cgroups[@]}"; do find "$group" -depth -type d -delete || true; done
  for dir in "${disks[@]}"; do umount "$dir" || true; done
  rm -rf --one-file-system "$work"
}
trap cleanup EXIT

mount -t tmpfs tmpfs /run # systemd-nspawn keeps files there
ip link set lo up
for n in 1 2 3 4; do ip address add "10.0.0.$n/24" dev lo; done

# await WHAT COMMAND...: repeats the command until it succeeds.
await() {
  local end=$((SECONDS + 180))
  until "${@:2}" >"$work/awaited" 2>&1; do
    ((SECONDS < end)) || { cat "$work/awaited" >&2 && die "timed out waiting for $1"; }
    sleep 0.5
  done
}

# disk NAME SIZE TYPE mounts a new file system at $work/NAME.
disk() {
  mkdir "$work/$1"
  truncate -s "$2" "$work/$1.img"
  "mkfs.$3" -q "$work/$1.img" >/dev/null
  mount -o loop "$work/$1.img" "$work/$1"
  disks+=("$work/$1")
}

# own_cgroups prints the directories of this process in the hierarchies that systemd manages.
own_cgroups() {
  local dir
  for dir in $(findmnt -n -o TARGET -t cgroup2); do echo "$dir$(sed -n 's/^0:://p' /proc/self/cgroup)"; done
  for dir in $(findmnt -n -o TARGET -t cgroup -O name=systemd); do echo "$dir$(sed -n 's/^[0-9]*:name=systemd://p' /proc/self/cgroup)"; done
}

# has_booted NAME PID reports whether the systemd under systemd-nspawn has started its services.
has_booted() {
  local child
  child=$(pgrep -P "$2" -x systemd) || { cat "$work/$1.console" && return 1; }
  init[$1]=$child
  nsenter -a -t "$child" systemctl --quiet is-active multi-user.target
}

# machine NAME ROOT [OPTION...]: boots ROOT.tar, with the package in /root. The machine PREFIX-NAME replaces
# NAME, and has its host name.
machine() {
  local name=$1 root=$work/$1 release=${releases[-1]}
  [[ $name != *1 ]] || release=${releases[0]}
  mkdir "$root"
  tar -C "$root" -xf "$(store "$release")/$2.tar"
  : >"$root/etc/machine-id"
  echo "${name##*-}" >"$root/etc/hostname"
  cp "$deb" "$root/root"
  printf '%s\n' "${@:3}" | sed '/^$/d' >"$work/$name.options"
  boot "$name"
}

# start_machine NAME switches a machine on, also one that has run before. booting[NAME] is its process.
start_machine() {
  local name=$1 root=$work/$1 parent groups=() options
  mapfile -t options <"$work/$name.options"
  # In a shared cgroup, each systemd would treat the other machines' units as its own.
  # The name is the same in both hierarchies, or systemd-nspawn would create a third cgroup.
  for parent in $(own_cgroups); do groups+=("$parent/cairn-$name-${#cgroups[@]}-${work##*.}"); done
  mkdir "${groups[@]}"
  cgroups+=("${groups[@]}")
  (
    for parent in "${groups[@]}"; do echo 0 >"$parent/cgroup.procs"; done
    exec systemd-nspawn --directory "$root" --machine "$name" --boot --register=no --keep-unit --console=pipe --resolv-conf=off \
      --link-journal=no --capability=CAP_IPC_LOCK,CAP_NET_ADMIN --system-call-filter='open_by_handle_at quotactl quotactl_fd' "${options[@]}"
  ) </dev/null >"$work/$name.console" 2>&1 &
  booting[$name]=$!
}

# boot NAME... switches machines on together, and waits for them.
boot() {
  local name
  for name; do start_machine "$name"; done
  for name; do await "$name to boot" has_booted "$name" "${booting[$name]}"; done
}

# storage_machine NAME BRIDGE ADDRESS [OPTION...] boots storage.tar in its own network namespace,
# which service addresses and file servers need.
storage_machine() {
  ip netns add "$1"
  ip link add "$1" master "$2" up type veth peer name eth0 netns "$1"
  ip -n "$1" address add "$3" dev eth0
  ip -n "$1" link set eth0 up
  machine "$1" "${storage_root:-storage}" --network-namespace-path "/run/netns/$1" --bind /dev/fuse --bind /dev/loop-control "${@:4}"
  # A container has no devtmpfs.
  on "$1" <<<'for n in {0..255}; do echo "b /dev/loop$n 600 - - - 7:$n"; done >/etc/tmpfiles.d/loop.conf; systemd-tmpfiles --create loop.conf'
}

# power_off NAME cuts the power of a storage machine.
power_off() {
  local disks
  mapfile -t disks < <(find "/proc/${init[$1]}/root/dev" -path '*/disk/by-id/cairn-*' -lname '/dev/loop*' -printf '%l\n')
  ip link set "$1" down
  kill -KILL "${init[$1]}"
  unset "init[$1]"
  # Loop devices belong to the shared kernel, and would outlast the machine.
  ((${#disks[@]} == 0)) || losetup --detach "${disks[@]}"
}

# try NAME runs commands from stdin on a machine until one fails. It writes their output to $output.
try() {
  nsenter -a -t "${init[$1]}" /usr/bin/env -i HOME=/root PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive LC_ALL=C.UTF-8 \
    bash -euo pipefail -c 'cd; trap "echo failed: \$BASH_COMMAND" ERR; eval "$0"' "$(cat)" </dev/null >"$output" 2>&1
}

# on NAME: like try, but a failure ends the test.
on() {
  try "$1" || {
    cat "$output" >&2
    die "a command has failed on $1"
  }
}

# eventually NAME COMMANDS: retries the commands on a machine until they succeed.
eventually() { await "these commands to succeed on $1: $2" attempt "$@"; }
attempt() { try "$1" <<<"$2" || { cat "$output" && return 1; }; }
