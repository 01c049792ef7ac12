# shellcheck shell=sh
# usage: killed.sh N VOLUME COMMAND...
# Runs a command that makes a volume, and kills it when the metadata has the volume and LVM is about to send the thin pool the message N: the first
# makes the volume, the second makes it valid. How many calls come before differs by a few from run to run, so it begins too early.
message=$1
volume=$2
shift 2
calls() { strace -o /tmp/calls -e trace=ioctl "$@" >/dev/null 2>&1; }
sent() { grep -c DM_TARGET_MSG /tmp/calls; }
calls "$@"
at=$(($(grep -n DM_TARGET_MSG /tmp/calls | sed -n "${message}p" | cut -d : -f 1) - 5))
: >/tmp/calls
until [ "$(sent)" -ge "$message" ]; do
  lvchange --devices /dev/loop10,/dev/loop11 --refresh vg/r1 >/dev/null 2>&1
  lvremove --devices /dev/loop10,/dev/loop11 -f "$volume" >/dev/null 2>&1
  { calls -e "inject=ioctl:signal=KILL:when=$at" "$@"; } 2>/dev/null
  at=$((at + 1))
done
[ "$(sent)" = "$message" ] && exit 137
