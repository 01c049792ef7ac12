package systemtest

import (
	"io"
	"net"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	wires "github.com/cairn-storage/cairn/chaos/network"
)

// runInNetNamespace calls a function in a server's network namespace. Sockets that the function
// creates belong to that namespace.
func runInNetNamespace(t *testing.T, server string, do func() error) {
	t.Helper()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // Never unlock: the thread must exit with this goroutine.
		fd, err := unix.Open("/run/netns/"+server, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == nil {
			err = unix.Setns(fd, unix.CLONE_NEWNET)
		}
		if err == nil {
			err = do()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		t.Fatalf("in the namespace of %s: %v", server, err)
	}
}

// TestLatencyInjection checks that data on a delayed link arrives late, complete and in order, and
// that removing the delay restores the normal latency. The chaos harness relies on this.
func TestLatencyInjection(t *testing.T) {
	withNetwork(t, 2, func(t *testing.T, n *networkCluster) {
		if n.wires.NoLatency != nil {
			t.Skip(n.wires.NoLatency)
		}
		var listener net.Listener
		var conn net.Conn
		runInNetNamespace(t, "n2", func() (err error) {
			listener, err = net.Listen("tcp", wires.Address(2)+":7000")
			return err
		})
		defer listener.Close()
		go func() {
			other, err := listener.Accept()
			if err != nil {
				return
			}
			defer other.Close()
			_, _ = io.Copy(other, other)
		}()
		runInNetNamespace(t, "n1", func() (err error) {
			conn, err = net.DialTimeout("tcp", wires.Address(2)+":7000", 30*time.Second)
			return err
		})
		defer conn.Close()
		n.mustSucceed(conn.SetDeadline(time.Now().Add(2 * time.Minute)))
		const delay = 100 * time.Millisecond
		n.mustSucceed(n.wires.Delay(t.Context(), wires.Address(1), wires.Address(2), delay))
		if took := n.measureEcho(conn, 1<<20); took < delay {
			t.Errorf("the round trip of a megabyte took %s with a one-way delay of %s", took, delay)
		}
		n.mustSucceed(n.wires.Delay(t.Context(), wires.Address(2), wires.Address(1), delay))
		if took := n.measureEcho(conn, 1); took < 2*delay {
			t.Errorf("the round trip of a byte took %s with a delay of %s in each direction", took, delay)
		}
		for _, way := range [][2]string{{wires.Address(1), wires.Address(2)}, {wires.Address(2), wires.Address(1)}} {
			n.mustSucceed(n.wires.Delay(t.Context(), way[0], way[1], 0))
		}
		for tries := 1; n.measureEcho(conn, 1) >= delay; tries++ {
			if tries == 100 {
				t.Fatal("the link is still slow after the delay was removed")
			}
		}
	})
}

// measureEcho sends size bytes, checks that the same bytes come back, and returns the round-trip
// time.
func (n *networkCluster) measureEcho(conn net.Conn, size int) time.Duration {
	n.t.Helper()
	data := make([]byte, size)
	for i := range data {
		data[i] = byte(i ^ i>>8)
	}
	began := time.Now()
	go func() { _, _ = conn.Write(data) }() // A failed write makes the read below fail.
	back := make([]byte, size)
	if _, err := io.ReadFull(conn, back); err != nil {
		n.t.Fatal(err)
	}
	if string(back) != string(data) {
		n.t.Fatalf("the echo of %d bytes differs from the data sent", size)
	}
	return time.Since(began)
}
