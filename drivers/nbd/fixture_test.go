package nbd

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/export"
)

// testTimeout bounds every wait, so that a hang fails the test that caused it.
const testTimeout = time.Minute

// The test volume, and the secrets of a read-write and a read-only client.
const (
	testVolume = "0198c000-0000-7000-8000-000000000001"
	testSize   = 1 << 20
	writer     = "w-Secret_1"
	reader     = "r-Secret_2"
)

// guard is a fake drivers.Guard. The zero value allows everything.
type guard struct {
	mu    sync.Mutex
	check func() error
}

func (g *guard) Check(cairn.ReplicaID, uint64) error {
	g.mu.Lock()
	check := g.check
	g.mu.Unlock()
	if check == nil {
		return nil
	}
	return check()
}

func (g *guard) setCheck(check func() error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.check = check
}

// fixture is an exporter with one file-backed volume. Clients connect through in-memory pipes.
type fixture struct {
	testing.TB
	ctx   context.Context
	e     *Exporter
	guard *guard
	spec  drivers.ExportSpec
	// served counts the server goroutines that handle connections from f.dial. The log is complete
	// once they have finished.
	served *sync.WaitGroup
	log    *bytes.Buffer
}

func newFixture(t testing.TB, change func(*Config)) *fixture {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	if _, ok := t.(*testing.B); ok {
		ctx, cancel = context.WithCancel(t.Context())
	}
	t.Cleanup(cancel)
	f := &fixture{TB: t, ctx: ctx, guard: &guard{}, served: &sync.WaitGroup{}, log: &bytes.Buffer{}}
	config := Config{Host: "127.0.0.1", Port: 10809, Plain: true, Guard: f.guard, Logger: slog.New(slog.NewTextHandler(f.log, &slog.HandlerOptions{Level: slog.LevelDebug}))}
	if change != nil {
		change(&config)
	}
	var err error
	f.e, err = New(config)
	f.must(err)
	f.spec = drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000a1"}, Share: testVolume, Epoch: 4, Size: testSize,
		Root:  f.createFile("volume", testSize),
		Rules: []cairn.AccessRule{userRule("writer", writer, cairn.AccessRW), userRule("reader", reader, cairn.AccessRO)},
	}
	f.mustExport()
	return f
}

func userRule(who, secret string, level cairn.AccessLevel) cairn.AccessRule {
	return cairn.AccessRule{
		ID: cairn.RuleID("rule-" + who), Kind: cairn.AccessUser, Who: who, Level: level, State: cairn.RuleActive,
		Secret: cairn.HashSecret([]byte("salt of "+who), secret),
	}
}

// createFile creates a sparse file to back a volume.
func (f *fixture) createFile(name string, size int64) string {
	f.Helper()
	path := filepath.Join(f.TempDir(), name)
	f.must(os.WriteFile(path, nil, 0o600))
	f.must(os.Truncate(path, size))
	return path
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) mustExport() string {
	f.Helper()
	at, err := f.e.Export(f.ctx, f.spec)
	f.must(err)
	return at[0].URL
}

// findExport returns the volume or snapshot with the ID.
func (f *fixture) findExport(id string) export.Access {
	return f.e.Find(id, func(*cairn.AccessRule) bool { return true })
}

// checkOnDisk fails the test unless the volume's file contains want at offset.
func (f *fixture) checkOnDisk(offset int64, want string) {
	f.Helper()
	if got := f.readBackingFile(offset, len(want)); got != want {
		f.Errorf("the volume has %q at %d, want %q", got, offset, want)
	}
}

func (f *fixture) readBackingFile(offset int64, length int) string {
	f.Helper()
	file, err := os.Open(f.spec.Root)
	f.must(err)
	defer file.Close()
	got := make([]byte, length)
	_, err = file.ReadAt(got, offset)
	f.must(err)
	return string(got)
}

// dial returns a new client connection, before the handshake.
func (f *fixture) dial() net.Conn {
	client, server := net.Pipe()
	f.served.Go(func() { f.e.ServeConn(f.ctx, server) })
	f.Cleanup(func() { _ = client.Close(); f.served.Wait() })
	if deadline, ok := f.ctx.Deadline(); ok {
		_ = client.SetDeadline(deadline)
	}
	return client
}

// client is a test client in the transmission phase. It uses simple replies.
type client struct {
	net.Conn
	size  uint64
	flags uint16
}

func (f *fixture) connectToExport(name string) (*client, error) {
	f.Helper()
	return f.runHandshake(f.dial(), name)
}

// runHandshake selects an export with NBD_OPT_GO. If the server rejects it, the error contains the
// reply type.
func (f *fixture) runHandshake(conn net.Conn, name string) (*client, error) {
	f.Helper()
	c := &client{Conn: conn}
	_, err := io.ReadFull(c, make([]byte, 18))
	f.must(err)
	hello := binary.BigEndian.AppendUint32(nil, flagFixedNewstyle|flagNoZeroes)
	hello = binary.BigEndian.AppendUint64(hello, magicOption)
	hello = binary.BigEndian.AppendUint32(hello, uint32(optGo))
	hello = binary.BigEndian.AppendUint32(hello, uint32(6+len(name)))
	hello = binary.BigEndian.AppendUint32(hello, uint32(len(name)))
	hello = binary.BigEndian.AppendUint16(append(hello, name...), 0)
	_, err = c.Write(hello)
	f.must(err)
	for {
		header := make([]byte, 20)
		if _, err := io.ReadFull(c, header); err != nil {
			return nil, err
		}
		data := make([]byte, binary.BigEndian.Uint32(header[16:]))
		_, err := io.ReadFull(c, data)
		f.must(err)
		switch kind := optionReply(binary.BigEndian.Uint32(header[12:])); kind {
		case repAck:
			return c, nil
		case repInfo:
			c.size, c.flags = binary.BigEndian.Uint64(data[2:]), binary.BigEndian.Uint16(data[10:])
		default:
			_ = c.Close()
			return nil, fmt.Errorf("refused with %#x: %s", uint32(kind), data)
		}
	}
}

func (f *fixture) mustConnect(secret string) *client {
	f.Helper()
	c, err := f.connectToExport(testVolume + "/" + secret)
	f.must(err)
	return c
}

// sendRequest sends a request without waiting for the reply.
func (c *client) sendRequest(command command, flags uint16, offset uint64, length int, payload string) error {
	b := binary.BigEndian.AppendUint32(nil, magicRequest)
	b = binary.BigEndian.AppendUint16(b, flags)
	b = binary.BigEndian.AppendUint16(b, uint16(command))
	b = binary.BigEndian.AppendUint64(b, offset) // The offset doubles as the cookie.
	b = binary.BigEndian.AppendUint64(b, offset)
	b = binary.BigEndian.AppendUint32(b, uint32(length))
	_, err := c.Write(append(b, payload...))
	return err
}

// readReply reads a reply and, if it reports success, length bytes of data. It returns an error
// only if the connection fails.
func (c *client) readReply(length int) (code, string, error) {
	header := make([]byte, simpleSize)
	if _, err := io.ReadFull(c, header); err != nil {
		return 0, "", err
	}
	result := code(binary.BigEndian.Uint32(header[4:]))
	if result != codeOK {
		length = 0
	}
	data := make([]byte, length)
	_, err := io.ReadFull(c, data)
	return result, string(data), err
}

func (c *client) write(offset uint64, data string) error {
	if err := c.sendRequest(cmdWrite, 0, offset, len(data), data); err != nil {
		return err
	}
	return c.expectSuccess()
}

func (c *client) flush() error {
	if err := c.sendRequest(cmdFlush, 0, 0, 0, ""); err != nil {
		return err
	}
	return c.expectSuccess()
}

func (c *client) expectSuccess() error {
	result, _, err := c.readReply(0)
	if err == nil && result != codeOK {
		err = fmt.Errorf("answered with error %d", result)
	}
	return err
}

func (c *client) read(offset uint64, length int) (string, error) {
	if err := c.sendRequest(cmdRead, 0, offset, length, ""); err != nil {
		return "", err
	}
	result, data, err := c.readReply(length)
	if err == nil && result != codeOK {
		err = fmt.Errorf("answered with error %d", result)
	}
	return data, err
}

// checkDisconnected fails the test unless the server has closed the connection.
func (f *fixture) checkDisconnected(what string, c *client) {
	f.Helper()
	if _, err := c.read(0, 1); err == nil {
		f.Errorf("%s is still served", what)
	}
}
