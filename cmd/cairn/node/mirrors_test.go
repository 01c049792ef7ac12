package node

import (
	"log/slog"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/chaos/local"
)

// TestBusyMirrorStreamBlocks covers the layers of a real server's port. If one of them hid the
// socket, mirrors would still work, but more slowly.
func TestBusyMirrorStreamBlocks(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2)) // With one processor, no stream blocks.
	layout, err := local.New(local.Config{Dir: t.TempDir()})
	mustSucceed(t, err)
	server, err := layout.Prepare()
	mustSucceed(t, err)
	config, err := LoadConfig(server.File)
	mustSucceed(t, err)
	_, err = InitCluster(config, "c", 1)
	mustSucceed(t, err)
	n, err := Open(t.Context(), config, Drivers(), slog.New(slog.DiscardHandler))
	mustSucceed(t, err)
	defer func() { mustSucceed(t, n.closeAfterFailedOpen()) }()
	primary, err := n.member.DialMirror(t.Context(), n.member.Identity().Node)
	mustSucceed(t, err)
	defer primary.Close()
	mirror, err := n.member.AcceptMirror()
	mustSucceed(t, err)
	defer mirror.Close()
	for range 1000 { // A loaded machine may delay some reads.
		_, err = primary.Write([]byte("x"))
		mustSucceed(t, err)
		_, err = mirror.Read(make([]byte, 1))
		if mustSucceed(t, err); hasBlockingSocket(t, primary.LocalAddr().(*net.TCPAddr).Port) {
			return
		}
	}
	t.Error("the stream still waits in Go's poller")
}

// hasBlockingSocket reports whether this process has a blocking connection from a port.
func hasBlockingSocket(t *testing.T, peerPort int) bool {
	t.Helper()
	descriptors, err := os.ReadDir("/proc/self/fd")
	mustSucceed(t, err)
	return slices.ContainsFunc(descriptors, func(entry os.DirEntry) bool {
		fd, err := strconv.Atoi(entry.Name())
		mustSucceed(t, err)
		peer, _ := unix.Getpeername(fd) // It is nil for other kinds of files.
		address, ok := peer.(*unix.SockaddrInet4)
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		return ok && address.Port == peerPort && err == nil && flags&unix.O_NONBLOCK == 0
	})
}
