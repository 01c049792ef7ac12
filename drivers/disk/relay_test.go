package disk

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

const (
	size        = 1 << 20
	secret      = "w-Secret_1"
	testTimeout = time.Minute // fails a test that hangs
)

// fixture is a relay between a simulated kernel and a real NBD server.
type fixture struct {
	*testing.T
	ctx      context.Context
	exporter *nbd.Exporter
	address  string
	ca       *x509.CertPool
	spec     drivers.ExportSpec
	relay    *Relay
	kernel   net.Conn // the kernel's end of the socket
	done     chan error
	grown    chan int64
	cookie   uint64
	// takeovers blocks each call of Config.TakeOver until the test receives from it.
	takeovers chan struct{}

	mu       sync.Mutex
	detached error // if set, the error that dialServer returns
}

type allowAllGuard struct{}

func (allowAllGuard) Check(cairn.ReplicaID, uint64) error { return nil }

func newFixture(t *testing.T, keep int64) *fixture {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	m := &fixture{T: t, ctx: ctx, done: make(chan error, 1), grown: make(chan int64, 1), ca: x509.NewCertPool(), takeovers: make(chan struct{})}
	// The server is started only to obtain a test certificate.
	certified := httptest.NewTLSServer(nil)
	certified.Close()
	m.ca.AddCert(certified.Certificate())
	var err error
	m.exporter, err = nbd.New(nbd.Config{
		Host: "127.0.0.1", Guard: allowAllGuard{}, Logger: slog.New(slog.DiscardHandler),
		TLS: &tls.Config{Certificates: certified.TLS.Certificates, MinVersion: tls.VersionTLS12},
	})
	m.must(err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	m.must(err)
	served := make(chan error, 1)
	go func() { served <- m.exporter.Serve(ctx, listener) }()
	t.Cleanup(func() { cancel(); m.must(<-served) })

	m.spec = drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "r1"}, Share: "db", Epoch: 1, Size: size, Root: filepath.Join(t.TempDir(), "disk"),
		Rules: []cairn.AccessRule{{
			ID: "web1", Kind: cairn.AccessUser, Who: "web1", Level: cairn.AccessRW, State: cairn.RuleActive, Secret: cairn.HashSecret([]byte("salt"), secret),
		}},
	}
	m.must(os.WriteFile(m.spec.Root, make([]byte, size), 0o600))
	m.exportVolume()
	m.address = fmt.Sprintf("nbds://%s/db/%s", listener.Addr(), secret)
	first, err := client.Dial(ctx, m.address, m.ca, testTimeout)
	m.must(err)
	ours, theirs := net.Pipe()
	m.kernel = theirs
	takeOver := func(ctx context.Context) {
		select {
		case m.takeovers <- struct{}{}:
		case <-ctx.Done():
		}
	}
	m.relay = NewRelay(Config{Kernel: ours, Server: first, Open: m.dialServer, TakeOver: takeOver, Grown: func(size int64) error { m.grown <- size; return nil }, Keep: keep})
	go func() { m.done <- m.relay.Run(ctx) }()
	return m
}

func (m *fixture) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

// dialServer connects to the volume, retrying until it is exported.
func (m *fixture) dialServer(ctx context.Context) (*client.Client, error) {
	for {
		m.mu.Lock()
		detached := m.detached
		m.mu.Unlock()
		if err := errors.Join(detached, ctx.Err()); err != nil {
			return nil, err
		}
		if server, err := client.Dial(ctx, m.address, m.ca, testTimeout); err == nil {
			return server, nil
		}
	}
}

func (m *fixture) exportVolume() {
	m.Helper()
	_, err := m.exporter.Export(m.ctx, m.spec)
	m.must(err)
}

func (m *fixture) unexportVolume() {
	m.Helper()
	m.must(m.exporter.Unexport(m.ctx, m.spec.ID))
}

// simulatePowerLoss restarts the export with the contents that the volume had at the last flush.
func (m *fixture) simulatePowerLoss(flushed []byte) {
	m.Helper()
	m.unexportVolume()
	m.must(os.WriteFile(m.spec.Root, flushed, 0o600))
	m.exportVolume()
}

func (m *fixture) readBackingFile() []byte {
	m.Helper()
	content, err := os.ReadFile(m.spec.Root)
	m.must(err)
	return content
}

// sendKernelRequest sends a request as the kernel would.
func (m *fixture) sendKernelRequest(command uint16, offset uint64, length int, data []byte) {
	m.Helper()
	m.cookie++
	q := client.Request{Command: command, Cookie: m.cookie, Offset: offset, Length: uint32(length)}
	_, err := m.kernel.Write(append(q.Append(nil), data...))
	m.must(err)
}

// readKernelReply returns the error code and data of the reply to the last request.
func (m *fixture) readKernelReply(length int) (code uint32, data []byte) {
	m.Helper()
	header := make([]byte, client.ReplySize)
	_, err := io.ReadFull(m.kernel, header)
	m.must(err)
	reply, err := client.ParseReply(header)
	m.must(err)
	if reply.Cookie != m.cookie {
		m.Fatalf("reply has cookie %d, want %d", reply.Cookie, m.cookie)
	}
	data = make([]byte, length)
	if reply.Error == 0 {
		_, err = io.ReadFull(m.kernel, data)
		m.must(err)
	}
	return reply.Error, data
}

func (m *fixture) mustWrite(offset uint64, text string) {
	m.Helper()
	m.sendKernelRequest(client.Write, offset, len(text), []byte(text))
	if code, _ := m.readKernelReply(0); code != 0 {
		m.Fatalf("write %q: error %d", text, code)
	}
}

func (m *fixture) sendFlush() (code uint32) {
	m.Helper()
	m.sendKernelRequest(client.Flush, 0, 0, nil)
	code, _ = m.readKernelReply(0)
	return code
}

func (m *fixture) checkRead(offset uint64, want string) {
	m.Helper()
	m.sendKernelRequest(client.Read, offset, len(want), nil)
	if code, got := m.readKernelReply(len(want)); code != 0 || string(got) != want {
		m.Errorf("read %q at %d, error %d; want %q", got, offset, code, want)
	}
}

// TestReplayAfterPowerLoss checks that acknowledged but unflushed writes are replayed in order
// after the server loses power.
func TestReplayAfterPowerLoss(t *testing.T) {
	m := newFixture(t, size)
	m.mustWrite(0, "flushed")
	if code := m.sendFlush(); code != 0 {
		t.Fatalf("flush: error %d", code)
	}
	before := m.readBackingFile()
	m.mustWrite(4096, "1st of two")
	m.mustWrite(4096, "2nd")
	m.mustWrite(9000, "another")
	// Lose power twice without a flush in between, so the journal must be replayed twice.
	for range 2 {
		m.simulatePowerLoss(before)
		m.checkRead(4096, "2nd of two")
		m.checkRead(0, "flushed")
		m.checkRead(9000, "another")
	}
	if code := m.sendFlush(); code != 0 {
		t.Errorf("flush: error %d", code)
	}
	after := m.readBackingFile()
	m.mustWrite(4096, "3rd")
	m.simulatePowerLoss(after)
	m.checkRead(4096, "3rd of two")
}

// writeFromOtherHost writes durably on a separate connection.
func (m *fixture) writeFromOtherHost(offset int64, text string) {
	m.Helper()
	other, err := client.Dial(m.ctx, m.address, m.ca, testTimeout)
	m.must(err)
	m.must(errors.Join(other.Write([]byte(text), offset), other.Close()))
}

// TestNoWritesReplayedIfServerLostNone checks that the relay replays nothing to a server that has
// lost nothing, but keeps the journal for a later power loss.
func TestNoWritesReplayedIfServerLostNone(t *testing.T) {
	m := newFixture(t, size)
	m.mustWrite(0, "older")
	m.mustWrite(4096, "unflushed")
	m.writeFromOtherHost(0, "newer")
	m.relay.Reconnect()
	m.checkRead(0, "newer")
	m.simulatePowerLoss(make([]byte, size))
	m.checkRead(4096, "unflushed")
}

// TestReplayNeverOverwritesOtherHostsWrites checks that after a restart or a move the relay never
// overwrites another host's data, even with a write from before the volume became multi-attached.
func TestReplayNeverOverwritesOtherHostsWrites(t *testing.T) {
	m := newFixture(t, size)
	m.mustWrite(0, "older")
	m.spec.MultiAttach = true
	m.exportVolume()
	m.mustWrite(4096, "older")
	m.writeFromOtherHost(0, "newer")
	m.writeFromOtherHost(4096, "newer")
	m.unexportVolume()
	m.exportVolume()
	m.checkRead(0, "newer")
	m.checkRead(4096, "newer")
}

// TestMultiAttachWritesUseFUA checks that changes to a volume with several writers, which are not
// journaled, are sent with FUA.
func TestMultiAttachWritesUseFUA(t *testing.T) {
	for _, command := range []uint16{client.Write, client.Trim, client.WriteZeroes} {
		kernel, ours := net.Pipe()
		server, theirs := net.Pipe()
		r := &Relay{config: Config{Kernel: ours}, waiting: make(map[uint64]*exchange)}
		r.progress = sync.NewCond(&r.mu)
		var running sync.WaitGroup
		running.Go(func() { r.serveConnection(t.Context(), theirs, client.State{Verifier: "v", IsShared: true}) })
		running.Go(func() { r.submitRequest(&exchange{Request: client.Request{Command: command, Cookie: 1}}) })
		header := make([]byte, client.RequestSize)
		_, err := io.ReadFull(server, header)
		if q, _ := client.ParseRequest(header); err != nil || q.Flags&client.FlagFUA == 0 {
			t.Errorf("command %d was sent as %+v (%v), want FUA", command, q, err)
		}
		_ = errors.Join(server.Close(), kernel.Close())
		running.Wait()
	}
}

// TestRequestWaitsForServer checks that a request sent while the server is down completes when the
// server returns.
func TestRequestWaitsForServer(t *testing.T) {
	m := newFixture(t, size)
	m.unexportVolume()
	m.sendKernelRequest(client.Write, 512, 5, []byte("later"))
	m.exportVolume()
	if code, _ := m.readKernelReply(0); code != 0 {
		t.Errorf("write: error %d", code)
	}
	m.checkRead(512, "later")
}

// TestFailedReplayFailsNextFlush checks that a write that cannot be replayed fails exactly one
// flush, as the kernel does for lost pages.
func TestFailedReplayFailsNextFlush(t *testing.T) {
	m := newFixture(t, size)
	m.mustWrite(0, "text")
	m.spec.Rules[0].Level = cairn.AccessRO
	m.unexportVolume()
	m.exportVolume()
	m.checkRead(0, "text")
	if code := m.sendFlush(); code != uint32(unix.EIO) {
		t.Errorf("flush: error %d, want %d", code, unix.EIO)
	}
	if code := m.sendFlush(); code != 0 {
		t.Errorf("second flush: error %d", code)
	}
}

// TestJournalSizeIsBounded checks that the journal stays within its limit if the kernel never
// flushes.
func TestJournalSizeIsBounded(t *testing.T) {
	const keep = 64 << 10
	m := newFixture(t, keep)
	text := string(bytes.Repeat([]byte("x"), 8<<10))
	for i := range uint64(100) {
		m.mustWrite(i*8<<10, text)
		m.relay.mu.Lock()
		kept := m.relay.journal.size
		m.relay.mu.Unlock()
		if kept > keep+9<<10 {
			t.Fatalf("journal holds %d bytes after %d writes, want at most %d", kept, i+1, keep)
		}
	}
}

func TestExtensionGrowsDeviceWithoutPolling(t *testing.T) {
	m := newFixture(t, size)
	m.must(os.Truncate(m.spec.Root, 2*size))
	m.spec.Size = 2 * size
	m.exportVolume()
	if got := <-m.grown; got != 2*size {
		t.Errorf("Grown was called with size %d, want %d", got, 2*size)
	}
	m.mustWrite(2*size-4, "last")
}

// TestRunStopsOnDisconnectOrDetach checks that Run returns when the kernel disconnects or the
// volume is detached from the host.
func TestRunStopsOnDisconnectOrDetach(t *testing.T) {
	t.Run("released", func(t *testing.T) {
		m := newFixture(t, size)
		m.sendKernelRequest(client.Disconnect, 0, 0, nil)
		if err := <-m.done; err != nil {
			t.Error(err)
		}
	})
	t.Run("detached", func(t *testing.T) {
		m := newFixture(t, size)
		m.mu.Lock()
		m.detached = cairn.ErrNotFound
		m.mu.Unlock()
		m.unexportVolume()
		if err := <-m.done; !errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("Run() = %v", err)
		}
		if _, err := m.kernel.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("read from the kernel's socket: %v, want it closed", err)
		}
	})
}
