package disk

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// recordChanges acknowledges every request until conn is closed, and returns those that are not reads.
func recordChanges(conn net.Conn) (changes []string) {
	for header := make([]byte, client.RequestSize); ; {
		if _, err := io.ReadFull(conn, header); err != nil {
			return changes
		}
		q, _ := client.ParseRequest(header)
		reply := client.Reply{Cookie: q.Cookie}.Append(nil)
		switch q.Command {
		case client.Read:
			reply = append(reply, make([]byte, q.Length)...)
		case client.Write:
			_, _ = io.CopyN(io.Discard, conn, int64(q.Length)) // The next read reports an error.
			fallthrough
		default:
			name := map[uint16]string{client.Write: "write", client.Flush: "flush", client.WriteZeroes: "zero"}[q.Command]
			if q.Flags&client.FlagFUA != 0 {
				name = "durable " + name
			}
			changes = append(changes, fmt.Sprintf("%s %d+%d", name, q.Offset, q.Length))
		}
		_, _ = conn.Write(reply)
	}
}

func TestNativeLoopDevicePassesFlushesAndDiscards(t *testing.T) {
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and FUSE")
	}
	ours, theirs, err := SocketPair()
	if err := errors.Join(err, os.MkdirAll(Dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	changes := make(chan []string)
	go func() { changes <- recordChanges(ours) }()
	volume := "test-" + rand.Text()
	device, err := new(loopDriver).attachVolume(volume, &client.Client{Size: 1 << 20}, theirs)
	if err := errors.Join(err, theirs.Close()); err != nil {
		t.Fatal(err)
	}
	// A child with the descriptor would keep the device's requests from failing when the relay dies.
	if open, err := exec.CommandContext(t.Context(), "ls", "-l", "/proc/self/fd").Output(); err != nil || strings.Contains(string(open), "/dev/fuse") {
		t.Errorf("a child has these descriptors: %s%v", open, err)
	}
	fd, openErr := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	_, writeErr := unix.Pwrite(fd, make([]byte, 4096), 8192)
	flushErr := errors.Join(unix.Fsync(fd), unix.Fsync(fd)) // The second follows no change.
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.BLKDISCARD, uintptr(unsafe.Pointer(&[2]uint64{65536, 131072})))
	if err := errors.Join(openErr, writeErr, flushErr, unix.Fsync(fd), unix.Close(fd), Remove(t.Context(), device), Forget(volume)); err != nil || errno != 0 {
		t.Fatal(err, errno)
	}
	// The removal of the device closes the connection.
	if got, want := <-changes, []string{"write 8192+4096", "flush 0+0", "zero 65536+131072", "flush 0+0"}; !slices.Equal(got, want) {
		t.Errorf("the relay received %q, want %q", got, want)
	}
}
