# shellcheck shell=bash
# The machines of a test cluster: each is a set of namespaces and control groups. The script cluster
# defines state, tools and self.

# shellcheck source=deploy/kubernetes/test/cgroups.sh
. "$(dirname "${BASH_SOURCE[0]}")/cgroups.sh"

die() { echo "cluster: $*" >&2; exit 1; }

# await SECONDS WHAT COMMAND...
await() {
  local end=$((SECONDS + $1)) what=$2
  shift 2
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || die "timed out waiting for $what; see ${state:?}/log"
    sleep 0.2
  done
}

# pid_of MACHINE prints its first process. The start time guards against a reused process ID.
pid_of() {
  local pid started
  read -r pid started 2>/dev/null <"$state/$1.pid" || return 1
  [[ $(cut -d ' ' -f 22 "/proc/$pid/stat" 2>/dev/null) == "$started" ]] && echo "$pid"
}
is_stopped() { ! pid_of "$1" >/dev/null; }

# enter MACHINE COMMAND...
enter() {
  local pid
  pid=$(pid_of "$1") || die "$1 is not running"
  shift
  nsenter -t "$pid" -n -m -p -u -i --wdns="$PWD" env -i PATH="$state/bin:${tools:?}" HOME="$state/home" KUBECONFIG="$state/admin.conf" \
    CAIRN_CONFIG="$state/cairn/admin.toml" "$@"
}

# boot MACHINE starts its first process, whose end also ends all the others.
boot() {
  rm -f "$state/$1.pid" "$state/$1.wired"
  remove_cgroups "$1" # In cgroup v2, the group of an earlier boot accepts no process.
  (
    cd /
    exec_in_cgroups "$1" setsid env -i PATH="$state/bin:$tools" HOME="$state/home" KUBE_DIR="$KUBE_DIR" KUBE_TOOLS="$tools" \
      unshare --net --mount --propagation slave --pid --fork --uts --ipc bash "${self:?}" init "$1"
  ) </dev/null >>"$state/log/$1.log" 2>&1 &
  await 30 "the namespaces of $1" pid_of "$1"
}

# isolate MACHINE runs in its first process, and separates it from this machine.
isolate() {
  local stat dir setting
  read -ra stat </proc/self/stat # This is still the outer /proc.
  mount -t proc proc /proc
  # Copies of the outer loop and FUSE mounts would keep the devices of other tests busy.
  awk '$1 ~ "^/dev/loop" || $3 ~ /^fuse($|[.]|blk)/ { print $2 }' /proc/self/mounts | while read -r dir; do
    [[ $dir == / || $KUBE_DIR/ == "$dir"/* || $self == "$dir"/* ]] || umount -lc "$dir" || true
  done
  mount -t tmpfs tmpfs /run
  # The kubelet would change these for the whole machine, so it gets files with its values.
  for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    echo "${setting#*=}" >"/run/sysctl-${setting//[\/=]/-}"
    mount --bind "/run/sysctl-${setting//[\/=]/-}" "/proc/sys/${setting%=*}"
  done
  remount_sys
  for dir in lib log; do
    mkdir -p "$state/$1/$dir"
    mount --bind "$state/$1/$dir" "/var/$dir"
  done
  echo "nameserver 127.0.0.1" >/run/resolv.conf
  [[ ! -e /etc/resolv.conf ]] || mount --bind /run/resolv.conf /etc/resolv.conf
  mount --make-rshared / # for the node plugin's mounts; none reaches the outer namespace
  hostname "$1"
  ip link set lo up
  echo "${stat[0]} ${stat[21]}" >"$state/$1.pid"
}

# loops_of PID prints the loop devices of a machine: those of its relays, and the kubelet's on top.
loops_of() {
  local link file name
  for link in "/proc/$1/root/run/cairn/"*.loop; do
    [[ -L $link ]] || continue
    name=$(readlink "$link")
    for file in /sys/block/loop*/loop/backing_file; do
      if grep -qs "$name" "$file"; then echo "/dev/$(cut -d / -f 4 <<<"$file")"; fi
    done
  done
  nsenter -t "$1" -m -p sh -c 'losetup -ln -O NAME,BACK-FILE | while read -r device file; do
    case $file in /var/lib/kubelet/*) if [ -e "$file" ]; then echo "$device"; fi ;; esac; done'
}

# halt MACHINE ends all its processes at once, and discards what its volumes have not written.
halt() {
  local pid loops device
  pid=$(pid_of "$1") || return 0
  loops=$(loops_of "$pid")
  # The relays end first: the last process unmounts the volumes, and a relay would wait for itself.
  enter "$1" pkill -KILL -f ' volume disk ' || true
  await 60 "the relays of $1" enter "$1" sh -c '! pgrep -f " volume [d]isk "'
  kill -KILL "$pid"
  await 60 "the end of $1" is_stopped "$1"
  for device in $loops; do losetup -d "$device" 2>/dev/null || true; done # They belong to the kernel.
}
