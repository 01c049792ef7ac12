package rawnet

import (
	"net"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// enterOwnNetwork keeps the connections of other tests out of the counters.
func enterOwnNetwork(t *testing.T) {
	runtime.LockOSThread() // The thread ends with the test.
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Skip("needs root:", err)
	}
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	mustSucceed(t, err)
	defer unix.Close(fd)
	loopback, err := unix.NewIfreq("lo")
	mustSucceed(t, err)
	loopback.SetUint16(unix.IFF_UP)
	mustSucceed(t, unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, loopback))
}

func TestSocketCacheListsOnlyAfterChanges(t *testing.T) {
	enterOwnNetwork(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	mustSucceed(t, err)
	defer listener.Close()
	connect := func() net.Conn {
		client, err := net.Dial("tcp", listener.Addr().String())
		mustSucceed(t, err)
		t.Cleanup(func() { client.Close() })
		server, err := listener.Accept()
		mustSucceed(t, err)
		mustSucceed(t, server.(*net.TCPConn).SetLinger(0))
		return server
	}
	var cache SocketCache
	isListed := func(c net.Conn) bool {
		sockets, err := cache.List()
		mustSucceed(t, err)
		return slices.ContainsFunc(sockets, func(s Socket) bool { return s.Remote.String() == c.RemoteAddr().String() })
	}
	first := connect()
	if !isListed(first) {
		t.Error("a new connection is not listed")
	}
	if before := cache.listedAt; !isListed(first) || !cache.listedAt.Equal(before) {
		t.Error("the sockets were listed again without a change")
	}
	first.Close()
	second := connect()
	if isListed(first) || !isListed(second) {
		t.Error("the cache misses a connection that replaces another")
	}
	if second.Close(); isListed(second) {
		t.Error("a closed connection is still listed")
	}
}
