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

// Normalize repairs the environment for any command. It keeps every setting that is usable.
func Normalize() {
	// Setenv and Unsetenv fail only for NUL bytes and malformed names.
	_ = os.Setenv("PATH", searchPath(os.Getenv("PATH")))
	if os.Getenv("HOME") == "" {
		// A user without an account has no home directory; commands that need one report that.
		if account, err := user.LookupId(strconv.Itoa(os.Geteuid())); err == nil {
			_ = os.Setenv("HOME", account.HomeDir)
		}
	}
	if dir, err := filepath.Abs(os.TempDir()); err != nil || unix.Access(dir+"/", unix.W_OK|unix.X_OK) != nil {
		_ = os.Unsetenv("TMPDIR")
	} else if os.Getenv("TMPDIR") != "" {
		_ = os.Setenv("TMPDIR", dir)
	}
	// The umask still decides what others may do with the files of a command.
	syscall.Umask(syscall.Umask(0o077) &^ 0o700)
}

// searchPath drops relative entries, and appends the system's directories: the PATH of cron and of
// su lacks those with the storage tools.
func searchPath(inherited string) string {
	dirs := slices.DeleteFunc(filepath.SplitList(inherited), func(dir string) bool { return !filepath.IsAbs(dir) })
	for _, dir := range []string{"/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"} {
		if !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return strings.Join(dirs, ":")
}

// PrepareServer gives every server the same settings, however it was started. Call it before
// starting goroutines that use the time.
func PrepareServer() error {
	syscall.Umask(0o022) // decides the modes of users' files, and whether Samba can read its own
	time.Local = time.UTC
	// Go exits when the reader of stderr is gone, unless the signal is handled. Ignoring it instead
	// would pass that on to children.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	if err := os.Chdir("/"); err != nil { // the old directory may be on a disk that is unmounted later
		return fmt.Errorf("working directory: %w", err)
	}
	// Go raises the soft limit only for itself. After an explicit call, children inherit it, too.
	var files syscall.Rlimit
	err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files)
	if err == nil {
		files.Cur = files.Max
		err = syscall.Setrlimit(syscall.RLIMIT_NOFILE, &files)
	}
	if err != nil {
		return fmt.Errorf("limit of open files: %w", err)
	}
	return nil
}
