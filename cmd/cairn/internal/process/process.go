// Package process replaces what this process inherited from a shell, cron or a service manager
// with settings that Cairn can work with. Package drivers/tool decides what children inherit.
package process

import (
	"fmt"
	"os"
	"os/signal"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// NormalizeEnvironment corrects unusable values of PATH, HOME, TMPDIR and the umask. It keeps every
// setting that is usable.
func NormalizeEnvironment() {
	// Setenv and Unsetenv fail only for NUL bytes and malformed names.
	_ = os.Setenv("PATH", normalizeSearchPath(os.Getenv("PATH")))
	if os.Getenv("HOME") == "" {
		// If the lookup fails, HOME stays unset, and commands that need it report the error.
		if account, err := user.LookupId(strconv.Itoa(os.Geteuid())); err == nil {
			_ = os.Setenv("HOME", account.HomeDir)
		}
	}
	if dir, err := filepath.Abs(os.TempDir()); err != nil || unix.Access(dir+"/", unix.W_OK|unix.X_OK) != nil {
		_ = os.Unsetenv("TMPDIR")
	} else if os.Getenv("TMPDIR") != "" {
		_ = os.Setenv("TMPDIR", dir)
	}
	// Remove the owner's bits from the umask. The inherited umask still controls access by group
	// and others.
	syscall.Umask(syscall.Umask(0o077) &^ 0o700)
}

// normalizeSearchPath drops relative entries from a PATH and appends the system directories. Under
// cron and su, PATH lacks the directories with the storage tools.
func normalizeSearchPath(inherited string) string {
	dirs := slices.DeleteFunc(filepath.SplitList(inherited), func(dir string) bool { return !filepath.IsAbs(dir) })
	for _, dir := range []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"} {
		if !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return strings.Join(dirs, ":")
}

// PrepareServer gives every server the same process settings, however it was started. It sets
// time.Local, so call it before starting goroutines that use the time package.
func PrepareServer() error {
	// Set a fixed umask. It determines the modes of users' files, and Samba must be able to read
	// the files that it creates.
	syscall.Umask(0o022)
	time.Local = time.UTC
	// A write to a closed stderr pipe kills a Go process unless it handles SIGPIPE. Ignoring the
	// signal is not an option, because children would inherit that.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	if err := os.Chdir("/"); err != nil { // Leave the inherited working directory, whose disk may be unmounted later.
		return fmt.Errorf("working directory: %w", err)
	}
	// Go raises the soft open file limit only for its own process. After an explicit Setrlimit,
	// children inherit it too.
	var files syscall.Rlimit
	err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files)
	if err == nil {
		files.Cur = files.Max
		err = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files)
	}
	if err != nil {
		return fmt.Errorf("limit of open files: %w", err)
	}
	return disableUnwantedCoreDump()
}

// disableUnwantedCoreDump lets the server exit after a panic or the watchdog's SIGABRT. With
// GOTRACEBACK=crash, as in the packaged unit, the kernel starts a core dump even if its size limit
// is 0, and first waits for all threads. A thread that uses the file system of a mirrored share
// waits for this process to serve its blocks, so not even SIGKILL would end the process.
func disableUnwantedCoreDump() error {
	var limit unix.Rlimit
	err := unix.Getrlimit(unix.RLIMIT_CORE, &limit)
	if err == nil && limit.Cur == 0 && os.Getenv("GOTRACEBACK") == "crash" {
		err = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)
	}
	if err != nil {
		return fmt.Errorf("disable core dumps: %w", err)
	}
	return nil
}
