package samba_test

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba"
)

// mountTmpfs mounts a new tmpfs and returns its directory.
func mountTmpfs(t *testing.T, options string) string {
	t.Helper()
	dir := t.TempDir()
	must(t, unix.Mount("tmpfs", dir, "tmpfs", 0, options))
	t.Cleanup(func() { must(t, unix.Unmount(dir, 0)) })
	return dir
}

// waitForReportedSpace waits until a client sees the given size and free space, in KiB.
func (s *testShare) waitForReportedSpace(size, free int) {
	s.Helper()
	ticker := time.NewTicker(200 * time.Millisecond)
	defer ticker.Stop()
	for deadline := time.Now().Add(time.Minute); ; <-ticker.C {
		listing := s.runSMBClient("ls")
		if m := regexp.MustCompile(`(\d+) blocks of size (\d+)\. (\d+) blocks`).FindStringSubmatch(listing); m != nil {
			number := func(i int) int { n, _ := strconv.Atoi(m[i]); return n }
			if number(1)*number(2) == size<<10 && number(3)*number(2) == free<<10 {
				return
			}
		}
		if time.Now().After(deadline) {
			s.Fatalf("want %d KiB, of which %d are free:\n%s", size, free, listing)
		}
	}
}

// TestClientsSeeShareSizeAndFreeSpace checks that clients see the share's size and free space
// instead of the pool's.
func TestClientsSeeShareSizeAndFreeSpace(t *testing.T) {
	requireSamba(t)
	const mib = 1024
	pool := mountTmpfs(t, "size=100m")
	var used atomic.Int64
	s := newTestShare(t, func(c *samba.Config) { c.Used = func(drivers.ExportID) int64 { return used.Load() } })
	s.spec.Root, s.spec.Size = pool, 20<<20
	s.mustExport(s.spec)
	s.waitForReportedSpace(20*mib, 20*mib)
	used.Store(15 << 20)
	s.waitForReportedSpace(20*mib, 5*mib)
	used.Store(21 << 20)
	s.waitForReportedSpace(20*mib, 1)

	s.spec.Size = 40 << 20
	s.mustExport(s.spec)
	s.waitForReportedSpace(40*mib, 19*mib)

	other, err := unix.Open(pool, unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
	must(t, err)
	defer unix.Close(other)
	must(t, unix.Fallocate(other, 0, 0, 97<<20)) // Simulate other shares filling the pool.
	s.waitForReportedSpace(40*mib, 3*mib)

	s.spec.Size = 100 << 20 // The share is as large as the file system.
	s.mustExport(s.spec)
	s.waitForReportedSpace(100*mib, 3*mib)
}

// listenWithReusePort binds a port with SO_REUSEPORT, as a default smbd does, which lets several
// processes share it.
func listenWithReusePort(t *testing.T, port string) (net.Listener, error) {
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		failed := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) })
		return errors.Join(failed, err)
	}}
	return config.Listen(t.Context(), "tcp4", ":"+port)
}

// TestPortIsNotSharedWithAnotherSamba checks that clients are never split between two servers,
// whichever starts first.
func TestPortIsNotSharedWithAnotherSamba(t *testing.T) {
	s := newTestShare(t)
	at, err := url.Parse(s.at.URL)
	must(t, err)
	if second, err := listenWithReusePort(t, at.Port()); !errors.Is(err, unix.EADDRINUSE) {
		t.Errorf("a server that starts later: %v; want EADDRINUSE", err)
		if err == nil {
			must(t, second.Close())
		}
	}

	e, config := newExporter(t, allowAllGuard{})
	first, err := listenWithReusePort(t, fmt.Sprint(config.Port))
	must(t, err)
	defer first.Close()
	if _, err := e.Export(t.Context(), s.spec); !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), "that Cairn has not started") {
		t.Errorf("Export() while another server has the port = %v", err)
	}
}
