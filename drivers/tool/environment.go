package tool

import (
	"os"
	"slices"
	"strings"
)

// inherited is the environment of every child: that of this process, with the C locale and UTC,
// and without variables that were not meant for the child.
func inherited() []string {
	return append(without(os.Environ(), isWithheld), "LC_ALL=C", "TZ=UTC")
}

// environment is that of a tool. It names no cluster, because callers that run cairn as a tool
// have a cluster of their own.
func environment() []string {
	return without(inherited(), func(name string) bool { return name == "CAIRN_ADDR" || name == "CAIRN_CONFIG" })
}

func without(env []string, drop func(name string) bool) []string {
	return slices.DeleteFunc(env, func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return drop(name)
	})
}

// isWithheld reports whether children must not inherit a variable.
func isWithheld(name string) bool {
	switch name {
	case "RESTIC_CACERT", "RESTIC_TLS_CLIENT_CERT": // the configuration has no keys for these
		return false
	case "TZ", "POSIXLY_CORRECT", "GOTRACEBACK":
		return true
	case "NOTIFY_SOCKET", "INVOCATION_ID", "JOURNAL_STREAM", "MAINPID", "MANAGERPID",
		"STATE_DIRECTORY", "RUNTIME_DIRECTORY", "CACHE_DIRECTORY", "LOGS_DIRECTORY":
		return true // systemd sets these for one process (systemd.exec(5))
	}
	return slices.ContainsFunc([]string{
		"LC_", "LANG",
		"WATCHDOG_", "LISTEN_", "SYSTEMD_EXEC_", "MEMORY_PRESSURE_", // systemd's, too
		"RESTIC_", "LVM_", "ZFS_", "ZPOOL_", // an operator's settings for interactive use
	}, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}
