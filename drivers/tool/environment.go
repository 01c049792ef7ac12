package tool

import (
	"os"
	"slices"
	"strings"
)

// childEnv returns the environment for every child process. It is this process's environment with
// the C locale and UTC, minus the variables that are not meant for children.
func childEnv() []string {
	return append(filterEnv(os.Environ(), isExcludedVar), "LC_ALL=C", "TZ=UTC")
}

// toolEnv returns the result of childEnv without CAIRN_ADDR and CAIRN_CONFIG. If the tool is the
// cairn CLI, those variables could otherwise direct it to a cluster that the caller did not
// specify.
func toolEnv() []string {
	return filterEnv(childEnv(), func(name string) bool { return name == "CAIRN_ADDR" || name == "CAIRN_CONFIG" })
}

func filterEnv(env []string, drop func(name string) bool) []string {
	return slices.DeleteFunc(env, func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return drop(name)
	})
}

// isExcludedVar reports whether child processes must not inherit a variable.
func isExcludedVar(name string) bool {
	switch name {
	case "RESTIC_CACERT", "RESTIC_TLS_CLIENT_CERT":
		// Pass restic's TLS variables on, because Cairn's configuration has no equivalent keys.
		return false
	case "TZ", "POSIXLY_CORRECT", "GOTRACEBACK":
		return true
	case "NOTIFY_SOCKET", "INVOCATION_ID", "JOURNAL_STREAM", "MAINPID", "MANAGERPID",
		"STATE_DIRECTORY", "RUNTIME_DIRECTORY", "CACHE_DIRECTORY", "LOGS_DIRECTORY":
		return true // systemd sets these for one process (systemd.exec(5))
	}
	return slices.ContainsFunc([]string{
		"LC_", "LANG",
		// prefixes of variables that systemd sets for one process
		"WATCHDOG_", "LISTEN_", "SYSTEMD_EXEC_", "MEMORY_PRESSURE_",
		"RESTIC_", "LVM_", "ZFS_", "ZPOOL_", // an operator's settings for interactive use
	}, func(prefix string) bool { return strings.HasPrefix(name, prefix) })
}
