package nbd

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block/export"
)

func randomBytes(t *testing.T, length int) []byte {
	t.Helper()
	var seed [32]byte
	binary.BigEndian.PutUint64(seed[:], testseed.Get(t))
	data := make([]byte, length)
	_, _ = rand.NewChaCha8(seed).Read(data)
	return data
}

// memoryConn reads from and writes to a buffer once that is set, and counts those calls.
type memoryConn struct {
	net.Conn
	wire  *bytes.Buffer
	calls int
}

func (c *memoryConn) Read(p []byte) (int, error) {
	if c.wire == nil {
		return c.Conn.Read(p)
	}
	c.calls++
	return c.wire.Read(p)
}

func (c *memoryConn) Write(p []byte) (int, error) {
	if c.wire == nil {
		return c.Conn.Write(p)
	}
	c.calls++
	return c.wire.Write(p)
}

// batchPair is a TLS connection through a buffer, so a read finds everything that was written.
type batchPair struct {
	client, server *tls.Conn
	batch          *batchConn
	transport      *memoryConn // the server's end
}

func newBatchPair(t *testing.T) batchPair {
	t.Helper()
	dir := t.TempDir()
	config := createTestCerts(t, dir)
	config.SessionTicketsDisabled = true
	authority, err := os.ReadFile(filepath.Join(dir, "ca-cert.pem"))
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	near, far := net.Pipe()
	t.Cleanup(func() { _ = near.Close(); _ = far.Close() })
	clientEnd, serverEnd := &memoryConn{Conn: near}, &memoryConn{Conn: far}
	p := batchPair{batch: newBatchConn(serverEnd), transport: serverEnd}
	p.client = tls.Client(clientEnd, &tls.Config{RootCAs: roots, ServerName: "127.0.0.1"})
	p.server = tls.Server(p.batch, config)
	done := make(chan error, 1)
	go func() { done <- p.client.HandshakeContext(t.Context()) }()
	must(t, errors.Join(p.server.HandshakeContext(t.Context()), <-done))
	clientEnd.wire = &bytes.Buffer{}
	serverEnd.wire = clientEnd.wire
	return p
}

func TestBatchedWriteSendsEverythingInFewCalls(t *testing.T) {
	p, data := newBatchPair(t), randomBytes(t, 4*batchSize)
	must(t, p.batch.out.Send(p.server, data, make([]byte, batchSize)))
	if p.transport.calls != 5 {
		t.Errorf("%d writes, want 5", p.transport.calls)
	}
	_, err := p.server.Write([]byte("unbatched"))
	must(t, err)
	if got, err := io.ReadAll(p.client); err != nil || string(got) != string(data)+"unbatched" {
		t.Errorf("the client received different data than was written (%v)", err)
	}
}

// TestBatchedReadStopsAtMessageEnd checks that no data of the next message is lost with the batch
// buffer, wherever the records end.
func TestBatchedReadStopsAtMessageEnd(t *testing.T) {
	for name, recordSize := range map[string]int{"full records": maxRecordData, "odd records": 9999, "tiny records": 50} {
		t.Run(name, func(t *testing.T) {
			p, data := newBatchPair(t), randomBytes(t, 8<<20)
			for at := 0; at < len(data); at += recordSize {
				_, err := p.client.Write(data[at:min(at+recordSize, len(data))])
				must(t, err)
			}
			scratch := make([]byte, batchSize)
			for length := minBatchSize; length < len(data); length += 7001 {
				got := make([]byte, length)
				must(t, p.batch.readBatched(p.server, got, scratch))
				if !bytes.Equal(got, data[:length]) {
					t.Fatalf("a message of %d bytes differs from what was sent", length)
				}
				data = data[length:]
			}
			if p.batch.readBatched(p.server, make([]byte, len(data)+batchSize), scratch) == nil {
				t.Error("a truncated message was read without an error")
			}
		})
	}
}

func TestBatchedReadNeedsFewCalls(t *testing.T) {
	p, data := newBatchPair(t), make([]byte, 4*batchSize)
	_, err := p.client.Write(data)
	must(t, err)
	must(t, p.batch.readBatched(p.server, data, make([]byte, batchSize)))
	if p.transport.calls > 8 {
		t.Errorf("%d reads, want at most 8", p.transport.calls)
	}
}

func TestBatchBuffersCountAgainstMemoryBudget(t *testing.T) {
	c := &connection{buffers: &export.Buffers{}}
	c.encrypted, c.volume = true, &export.Volume{}
	c.volume.Memory.Limit = batchSize
	for range 2 {
		first := c.reserveBatchBuffer(maxPayload)
		if first == nil || c.reserveBatchBuffer(maxPayload) != nil {
			t.Fatal("a budget for one buffer did not yield exactly one")
		}
		c.releaseBatchBuffer(first)
	}
}

// TestLargeTLSRequestsRoundTrip checks large requests of a real client, with reads that find all,
// part or none of their data in the page cache.
func TestLargeTLSRequestsRoundTrip(t *testing.T) {
	const requestSize = 8 << 20
	s, content := newTestServer(t, overTLS, "nbdcopy"), randomBytes(t, volumeSize)
	image, back := filepath.Join(t.TempDir(), "image"), filepath.Join(t.TempDir(), "back")
	s.must(os.WriteFile(image, content, 0o600))
	s.mustRun("nbdcopy", "--connections=1", "--request-size=8388608", "--flush", image, s.uri)
	s.checkVolumeContent(content)

	file, err := os.Open(s.spec.Root)
	s.must(err)
	defer file.Close()
	s.must(unix.Fadvise(int(file.Fd()), requestSize+2<<20, 4<<20, unix.FADV_DONTNEED))
	s.must(unix.Fadvise(int(file.Fd()), 2*requestSize, requestSize, unix.FADV_DONTNEED))
	s.mustRun("nbdcopy", "--connections=1", "--request-size=8388608", s.uri, back)
	if got, err := os.ReadFile(back); err != nil || !bytes.Equal(got, content) {
		t.Errorf("the data read back differs from the data written (%v)", err)
	}
}

func TestBufferedRecordsShareOneBatchOfReplies(t *testing.T) {
	const requests = 8
	p, batches := newBatchPair(t), 0
	p.batch.beforeRead = func() { batches++ }
	for range requests {
		_, err := p.client.Write(make([]byte, requestSize))
		must(t, err)
	}
	for range requests {
		_, err := io.ReadFull(p.server, make([]byte, requestSize))
		must(t, err)
	}
	if batches != 1 {
		t.Errorf("%d batches, want 1", batches)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
