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
	size     = 1 << 20
	secret   = "w-Secret_1"
	patience = time.Minute // a hang fails with a name
)

// machine is a host with a volume as its disk, and the server with the volume.
type machine struct {
	*testing.T
	ctx      context.Context
	exporter *nbd.Exporter
	address  string
	ca       *x509.CertPool
	spec     drivers.ExportSpec
	relay    *Relay
	kernel   net.Conn // what the kernel's end of the socket is
	done     chan error
	grown    chan int64
	cookie   uint64

	mu       sync.Mutex
	detached error // what opening the volume says
}

type free struct{}

func (free) Check(cairn.ReplicaID, uint64) error { return nil }

func start(t *testing.T, keep int64) *machine {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	m := &machine{T: t, ctx: ctx, done: make(chan error, 1), grown: make(chan int64, 1), ca: x509.NewCertPool()}
	certified := httptest.NewTLSServer(nil) // for its certificate
	certified.Close()
	m.ca.AddCert(certified.Certificate())
	var err error
	m.exporter, err = nbd.New(nbd.Config{
		Host: "127.0.0.1", Guard: free{}, Logger: slog.New(slog.DiscardHandler),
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
	m.serve()
	m.address = fmt.Sprintf("nbds://%s/db/%s", listener.Addr(), secret)
	first, err := client.Dial(ctx, m.address, m.ca, patience)
	m.must(err)
	ours, theirs := net.Pipe()
	m.kernel = theirs
	m.relay = NewRelay(Config{Kernel: ours, Server: first, Open: m.open, Grown: func(size int64) error { m.grown <- size; return nil }, Keep: keep})
	go func() { m.done <- m.relay.Run(ctx) }()
	return m
}

func (m *machine) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

// open finds the volume, as soon as it is served again.
func (m *machine) open(ctx context.Context) (*client.Client, error) {
	for {
		m.mu.Lock()
		detached := m.detached
		m.mu.Unlock()
		if err := errors.Join(detached, ctx.Err()); err != nil {
			return nil, err
		}
		if server, err := client.Dial(ctx, m.address, m.ca, patience); err == nil {
			return server, nil
		}
	}
}

func (m *machine) serve() {
	m.Helper()
	_, err := m.exporter.Export(m.ctx, m.spec)
	m.must(err)
}

func (m *machine) withdraw() {
	m.Helper()
	m.must(m.exporter.Unexport(m.ctx, m.spec.ID))
}

// losePower takes the volume back to what it was at the last flush.
func (m *machine) losePower(flushed []byte) {
	m.Helper()
	m.withdraw()
	m.must(os.WriteFile(m.spec.Root, flushed, 0o600))
	m.serve()
}

func (m *machine) stored() []byte {
	m.Helper()
	content, err := os.ReadFile(m.spec.Root)
	m.must(err)
	return content
}

// send is what the kernel sends.
func (m *machine) send(command uint16, offset uint64, length int, data []byte) {
	m.Helper()
	m.cookie++
	q := client.Request{Command: command, Cookie: m.cookie, Offset: offset, Length: uint32(length)}
	_, err := m.kernel.Write(append(q.Append(nil), data...))
	m.must(err)
}

// receive is the answer to the last request, and what was read.
func (m *machine) receive(length int) (code uint32, data []byte) {
	m.Helper()
	header := make([]byte, client.ReplySize)
	_, err := io.ReadFull(m.kernel, header)
	m.must(err)
	reply, err := client.ParseReply(header)
	m.must(err)
	if reply.Cookie != m.cookie {
		m.Fatalf("answer to %d, want one to %d", reply.Cookie, m.cookie)
	}
	data = make([]byte, length)
	if reply.Error == 0 {
		_, err = io.ReadFull(m.kernel, data)
		m.must(err)
	}
	return reply.Error, data
}

func (m *machine) write(offset uint64, text string) {
	m.Helper()
	m.send(client.Write, offset, len(text), []byte(text))
	if code, _ := m.receive(0); code != 0 {
		m.Fatalf("write %q: error %d", text, code)
	}
}

func (m *machine) flush() (code uint32) {
	m.Helper()
	m.send(client.Flush, 0, 0, nil)
	code, _ = m.receive(0)
	return code
}

func (m *machine) reads(offset uint64, want string) {
	m.Helper()
	m.send(client.Read, offset, len(want), nil)
	if code, got := m.receive(len(want)); code != 0 || string(got) != want {
		m.Errorf("read %q at %d, error %d; want %q", got, offset, code, want)
	}
}

// TestServerLosesPower: the kernel was told that writes are done, and has not asked for a flush since. They are there all the same, in order.
func TestServerLosesPower(t *testing.T) {
	m := start(t, size)
	m.write(0, "flushed")
	if code := m.flush(); code != 0 {
		t.Fatalf("flush: error %d", code)
	}
	before := m.stored()
	m.write(4096, "1st of two")
	m.write(4096, "2nd")
	m.write(9000, "another")
	for range 2 { // once more before anybody flushes
		m.losePower(before)
		m.reads(4096, "2nd of two")
		m.reads(0, "flushed")
		m.reads(9000, "another")
	}
	if code := m.flush(); code != 0 {
		t.Errorf("flush: error %d", code)
	}
	after := m.stored()
	m.write(4096, "3rd")
	m.losePower(after)
	m.reads(4096, "3rd of two")
}

// otherHostWrites writes durably on a connection of its own.
func (m *machine) otherHostWrites(offset int64, text string) {
	m.Helper()
	other, err := client.Dial(m.ctx, m.address, m.ca, patience)
	m.must(err)
	m.must(errors.Join(other.Write([]byte(text), offset), other.Close()))
}

// TestReconnectDoesNotReplay: a server that has lost nothing gets nothing twice, and the journal is
// still there when it does lose something.
func TestReconnectDoesNotReplay(t *testing.T) {
	m := start(t, size)
	m.write(0, "older")
	m.write(4096, "unflushed")
	m.otherHostWrites(0, "newer")
	m.relay.Reconnect()
	m.reads(0, "newer")
	m.losePower(make([]byte, size))
	m.reads(4096, "unflushed")
}

// TestSharedVolumeIsNeverReplayed: after a restart or a move, the relay does not overwrite what another
// host wrote, even with a write from before the volume became shared.
func TestSharedVolumeIsNeverReplayed(t *testing.T) {
	m := start(t, size)
	m.write(0, "older")
	m.spec.MultiAttach = true
	m.serve()
	m.write(4096, "older")
	m.otherHostWrites(0, "newer")
	m.otherHostWrites(4096, "newer")
	m.withdraw()
	m.serve()
	m.reads(0, "newer")
	m.reads(4096, "newer")
}

// TestSharedWritesAreDurable: a change that is not journaled is sent with FUA.
func TestSharedWritesAreDurable(t *testing.T) {
	for _, command := range []uint16{client.Write, client.Trim, client.WriteZeroes} {
		kernel, ours := net.Pipe()
		server, theirs := net.Pipe()
		r := &Relay{config: Config{Kernel: ours}, waiting: make(map[uint64]*exchange)}
		r.settled = sync.NewCond(&r.mu)
		var running sync.WaitGroup
		running.Go(func() { r.serve(theirs, client.State{Verifier: "v", IsShared: true}) })
		running.Go(func() { r.submit(&exchange{Request: client.Request{Command: command, Cookie: 1}}) })
		header := make([]byte, client.RequestSize)
		_, err := io.ReadFull(server, header)
		if q, _ := client.ParseRequest(header); err != nil || q.Flags&client.FlagFUA == 0 {
			t.Errorf("command %d was sent as %+v (%v), want FUA", command, q, err)
		}
		_ = errors.Join(server.Close(), kernel.Close())
		running.Wait()
	}
}

// TestServerIsAway: a request that finds no server is answered when there is one again.
func TestServerIsAway(t *testing.T) {
	m := start(t, size)
	m.withdraw()
	m.send(client.Write, 512, 5, []byte("later"))
	m.serve()
	if code, _ := m.receive(0); code != 0 {
		t.Errorf("write: error %d", code)
	}
	m.reads(512, "later")
}

// TestLostChange: what cannot be repeated is an error of the next flush, once, as the kernel reports lost pages.
func TestLostChange(t *testing.T) {
	m := start(t, size)
	m.write(0, "text")
	m.spec.Rules[0].Level = cairn.AccessRO
	m.withdraw()
	m.serve()
	m.reads(0, "text")
	if code := m.flush(); code != uint32(unix.EIO) {
		t.Errorf("flush: error %d, want %d", code, unix.EIO)
	}
	if code := m.flush(); code != 0 {
		t.Errorf("second flush: error %d", code)
	}
}

// TestKeepsLittle: who never flushes does not fill the memory.
func TestKeepsLittle(t *testing.T) {
	const keep = 64 << 10
	m := start(t, keep)
	text := string(bytes.Repeat([]byte("x"), 8<<10))
	for i := range uint64(100) {
		m.write(i*8<<10, text)
		m.relay.mu.Lock()
		kept := m.relay.unsafe.size
		m.relay.mu.Unlock()
		if kept > keep+9<<10 {
			t.Fatalf("%d bytes are kept after %d writes, want %d at most", kept, i+1, keep)
		}
	}
}

func TestGrows(t *testing.T) {
	m := start(t, size)
	m.must(os.Truncate(m.spec.Root, 2*size))
	m.spec.Size = 2 * size
	m.serve()
	m.relay.Reconnect()
	if got := <-m.grown; got != 2*size {
		t.Errorf("has grown to %d, want %d", got, 2*size)
	}
	m.write(2*size-4, "last")
}

// TestEnds: the kernel lets go, or the volume was taken from the host.
func TestEnds(t *testing.T) {
	t.Run("released", func(t *testing.T) {
		m := start(t, size)
		m.send(client.Disconnect, 0, 0, nil)
		if err := <-m.done; err != nil {
			t.Error(err)
		}
	})
	t.Run("detached", func(t *testing.T) {
		m := start(t, size)
		m.mu.Lock()
		m.detached = cairn.ErrNotFound
		m.mu.Unlock()
		m.withdraw()
		if err := <-m.done; !errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("ended with %v", err)
		}
		if _, err := m.kernel.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("the kernel's socket: %v, want its end", err)
		}
	})
}
