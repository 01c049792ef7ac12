package localdisk

import (
	"bytes"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// kernel plays the kernel's side of a live device, whose replica has the 8 bytes "replica.".
type kernel struct {
	*testing.T
	*server
	conn    net.Conn
	primary testPrimary
	guard   testGuard
}

const flagNoHole = 1 << 1

func newKernel(t *testing.T) *kernel {
	ours, theirs := net.Pipe()
	k := &kernel{T: t, conn: theirs}
	path := filepath.Join(t.TempDir(), "disk")
	writeErr := os.WriteFile(path, []byte("replica."), 0o600)
	spec := drivers.ExportSpec{Root: path, Primary: &k.primary}
	layers, err := volume.Open(t.Context(), spec)
	if err := errors.Join(writeErr, err); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = layers.Close() })
	k.server = Devices{Guard: &k.guard, Logger: slog.New(slog.DiscardHandler)}.newServer(spec, layers)
	k.isLive.Store(true)
	go k.serve(ours)
	t.Cleanup(func() { k.Interrupt(); theirs.Close() })
	return k
}

func (k *kernel) send(command, flags uint16, offset uint64) {
	message := client.Request{Command: command, Flags: flags, Offset: offset, Length: 4}.Append(nil)
	if command == client.Write {
		message = append(message, "data"...)
	}
	if _, err := k.conn.Write(message); err != nil {
		k.Fatal(err)
	}
}

// expect checks the next reply, which is "ok", "error", the data of a read, or "none" for an hour.
func (k *kernel) expect(command uint16, want string) {
	k.Helper()
	_ = k.conn.SetReadDeadline(time.Now().Add(time.Hour))
	got, header := "ok", make([]byte, client.ReplySize)
	if _, err := io.ReadFull(k.conn, header); err != nil {
		got = "none"
	} else if reply, _ := client.ParseReply(header); reply.Error != 0 {
		got = "error"
	} else if command == client.Read {
		_, _ = io.ReadFull(k.conn, header[:4])
		got = string(header[:4])
	}
	if got != want {
		k.Fatalf("reply %q, want %q", got, want)
	}
}

func TestRequestsGoThroughPrimary(t *testing.T) {
	for name, c := range map[string]struct {
		command, flags uint16
		offset         uint64
		calls, reply   string
	}{
		"read":            {client.Read, 0, 4, "view {4 8}", "ica."},
		"unreadable data": {client.Read, 0, 8, "view {8 12}; repair", "good"},
		"write":           {client.Write, 0, 4, "write 4 at 4", "ok"},
		"write with FUA":  {client.Write, client.FlagFUA, 4, "write 4 at 4; flush", "ok"},
		"flush":           {client.Flush, 0, 0, "flush", "ok"},
		"trim":            {client.Trim, 0, 4, "zero {4 8} punch=true", "ok"},
		"zeros":           {client.WriteZeroes, flagNoHole, 4, "zero {4 8} punch=false", "ok"},
	} {
		t.Run(name, func(t *testing.T) {
			k := newKernel(t)
			k.send(c.command, c.flags, c.offset)
			k.expect(c.command, c.reply)
			if got := k.primary.takeCalls(); got != c.calls {
				t.Errorf("calls %q, want %q", got, c.calls)
			}
		})
	}
}

func TestRequestsOfStoppedPrimaryWaitUntilInterrupted(t *testing.T) {
	for _, command := range []uint16{client.Read, client.Write, client.Flush, client.Trim} {
		synctest.Test(t, func(t *testing.T) {
			k := newKernel(t)
			k.primary.isStopped.Store(true)
			k.send(command, 0, 0)
			k.expect(command, "none")
			if !k.IsBusy() {
				t.Error("the device is not busy")
			}
			resume := k.Interrupt()
			k.expect(command, "error")
			k.send(command, 0, 0)
			k.expect(command, "error")
			resume()
			k.send(command, 0, 0)
			k.expect(command, "none")
		})
	}
}

func TestReadWaitsIfLeaseExpiresMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, reads := newKernel(t), 0
		k.primary.beforeRead = func() { reads++; k.guard.hasNoLease.Store(reads == 1) }
		k.send(client.Read, 0, 0)
		k.expect(client.Read, "none")
		k.guard.hasNoLease.Store(false)
		k.expect(client.Read, "repl")
	})
}

func TestNewDeviceHidesItsContents(t *testing.T) {
	k := newKernel(t)
	k.isLive.Store(false)
	k.send(client.Read, 0, 0)
	k.expect(client.Read, "\x00\x00\x00\x00")
	k.send(client.Write, 0, 0)
	k.expect(client.Write, "error")
}

func TestRateLimitDelaysRequestsUntilInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newKernel(t)
		k.executor.Limiter.SetRate(cairn.Rate{Bytes: 2})
		start := time.Now()
		for _, command := range []uint16{client.Write, client.Flush, client.Read, client.Write} {
			k.send(command, 0, 4)
			k.expect(command, map[uint16]string{client.Write: "ok", client.Flush: "ok", client.Read: "ica."}[command])
		}
		k.send(client.Write, 0, 4)
		synctest.Wait()
		k.Interrupt()
		k.expect(client.Write, "error")
		if took := time.Since(start); took != 3900*time.Millisecond {
			t.Errorf("took %v, want the cost of two requests", took)
		}
	})
}

func TestRunsOfZerosCountForEachMiB(t *testing.T) {
	for name, test := range map[string]struct {
		fill         byte
		runs, stride uint64
		wantCharged  int
	}{
		"one WRITE SAME":  {0, 1, 512, 2},
		"several at once": {0, 16, 512, 32},
		"scattered zeros": {0, 1, 1024, 4096},
		"data":            {1, 1, 512, 4096},
	} {
		t.Run(name, func(t *testing.T) {
			var zeros zeroRuns
			data, charged := bytes.Repeat([]byte{test.fill}, 512), 0
			for sector := range uint64(4096) {
				for run := range test.runs {
					if !zeros.continues(client.Request{Command: client.Write, Offset: run<<30 + sector*test.stride}, data) {
						charged++
					}
				}
			}
			if charged != test.wantCharged {
				t.Errorf("%d writes are charged, want %d", charged, test.wantCharged)
			}
		})
	}
}
