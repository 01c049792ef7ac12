# shellcheck shell=dash
# usage: sh environment.sh COMMAND...
#
# Executes a server or a command with settings that it must not depend on.
export TZ=Pacific/Chatham LC_ALL=tr_TR.UTF-8 LANG=tr_TR.UTF-8 LANGUAGE=de POSIXLY_CORRECT=1
export TMPDIR=/nonexistent
unset HOME USER LOGNAME NO_PROXY no_proxy
proxy=http://127.0.0.1:1 # no server listens there
export HTTP_PROXY=$proxy HTTPS_PROXY=$proxy http_proxy=$proxy https_proxy=$proxy
export RESTIC_REPOSITORY_FILE=/nonexistent RESTIC_PASSWORD_COMMAND=false RESTIC_COMPRESSION=unknown
export LVM_SYSTEM_DIR=/nonexistent LVM_VG_NAME=unknown
export JOURNAL_STREAM=1:1 # of a parent whose output went elsewhere

# Without the directories of the storage tools, as under cron.
path='' IFS=:
for dir in $PATH; do
  case $dir in */sbin) ;; *) path=$path${path:+:}$dir ;; esac
done
PATH=$path

umask 0377
ulimit -Sn 64
trap '' HUP INT QUIT PIPE
cd /proc || exit
exec "$@"
