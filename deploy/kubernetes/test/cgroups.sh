# shellcheck shell=bash
# The control groups of a test cluster, for namespaces.sh. The cluster has one group in each
# hierarchy, listed in $state/cgroups, and each machine has a group below it.
#
# In cgroup v2, only the kernel's root group can both contain processes and enable controllers for
# its children. So the cluster's group cannot be below the caller's, and a machine's own processes
# run in the child group "init", beside the kubelet's groups.

is_cgroup_v2() { [[ -e /sys/fs/cgroup/cgroup.controllers ]]; }

# enable_controllers DIR enables all controllers that the kubelet needs for the children, or none.
enable_controllers() { echo '+cpu +cpuset +memory +pids' >"$1/cgroup.subtree_control"; }

# create_cgroups creates the cluster's groups as close to the caller's as possible, so that as many
# of the caller's limits as possible apply.
create_cgroups() {
  local names path dir
  while IFS=: read -r _ names path; do
    if is_cgroup_v2; then
      [[ -z $names ]] || continue
      dir=/sys/fs/cgroup${path%/}
      until enable_controllers "$dir" 2>/dev/null; do
        [[ $dir != /sys/fs/cgroup ]] || die "cannot enable the controllers cpu, cpuset, memory and pids in $dir," \
          "which has \"$(<"$dir/cgroup.controllers")\"; in a container, mount it writable and move its processes to a child group"
        dir=${dir%/*}
      done
    else
      names=${names#name=}
      dir=/sys/fs/cgroup/${names:-unified}${path%/}
      [[ -d $dir ]] || continue
    fi
    dir+=/cairn-kubernetes-$$
    echo "$dir" >>"${state:?}/cgroups"
    create_cgroup "$dir"
    # While a child uses the controllers, systemd cannot disable them in the parent.
    if is_cgroup_v2; then enable_controllers "$dir"; fi
  done </proc/self/cgroup
}

# create_cgroup DIR creates a group with the processor weight of four processes.
create_cgroup() {
  mkdir -p "$1"
  if is_cgroup_v2; then
    echo 400 >"$1/cpu.weight"
    return
  fi
  if [[ -e $1/cpuset.cpus ]]; then # An empty cpuset accepts no process.
    cat "$1/../cpuset.cpus" >"$1/cpuset.cpus"
    cat "$1/../cpuset.mems" >"$1/cpuset.mems"
  fi
  [[ ! -e $1/cpu.shares ]] || echo 4096 >"$1/cpu.shares"
}

# remove_cgroups [MACHINE] removes the groups of a stopped machine, or those of the whole cluster.
remove_cgroups() {
  local dir
  [[ -e $state/cgroups ]] || return 0
  while read -r dir; do await 30 "the removal of $dir/${1:-}" remove_cgroup "$dir/${1:-}"; done <"$state/cgroups"
}

remove_cgroup() { [[ ! -d $1 ]] || find "$1" -depth -type d -exec rmdir {} +; }

# exec_in_cgroups MACHINE COMMAND... replaces this shell with a command, in a cgroup namespace whose
# root is the machine's group.
exec_in_cgroups() {
  local machine=$1 dir
  shift
  while read -r dir; do
    dir+=/$machine
    create_cgroup "$dir"
    echo $BASHPID >"$dir/cgroup.procs"
    if is_cgroup_v2; then # The process can leave the root only after it has created the namespace.
      mkdir "$dir/init"
      # shellcheck disable=SC2016 # The inner shell expands these.
      set -- sh -ec 'echo $$ >"$0/cgroup.procs"; exec "$@"' "$dir/init" "$@"
    fi
  done <"$state/cgroups"
  exec unshare --cgroup "$@"
}

# remount_sys runs in a machine. The new /sys shows the machine's network, and each hierarchy starts
# at the machine's group.
remount_sys() {
  local type=tmpfs names dir
  if is_cgroup_v2; then type=cgroup2; fi
  umount -R /sys
  mount -t sysfs sysfs /sys
  mount -t $type $type /sys/fs/cgroup
  if is_cgroup_v2; then
    enable_controllers /sys/fs/cgroup
    return
  fi
  while IFS=: read -r _ names _; do
    [[ $names ]] || continue
    dir=/sys/fs/cgroup/${names#name=}
    mkdir "$dir"
    mount -t cgroup -o "${names/#name=/none,name=}" cgroup "$dir"
  done </proc/self/cgroup
}
