package drivertest

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// exporterCase is the fixture of one conformance test: an exporter, a directory to serve, and two
// client addresses.
type exporterCase struct {
	*testing.T
	h               ExporterHarness
	guard           *fakeGuard
	e               drivers.Exporter
	ctx             context.Context
	spec            drivers.ExportSpec
	inside, outside netip.Addr
}

func newExporterCase(t *testing.T, h ExporterHarness) *exporterCase {
	ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(h.Patience, clauseTimeout))
	t.Cleanup(cancel)
	c := &exporterCase{T: t, h: h, guard: &fakeGuard{}, ctx: ctx, inside: h.Inside, outside: h.Outside}
	// Default to two loopback addresses. On Linux, all of 127.0.0.0/8 is local.
	if !c.inside.IsValid() {
		c.inside, c.outside = netip.AddrFrom4([4]byte{127, 0, 0, 2}), netip.AddrFrom4([4]byte{127, 0, 0, 3})
	}
	c.spec = drivers.ExportSpec{
		ID:    drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000a1"},
		Share: "0198c000-0000-7000-8000-0000000000b1",
		Epoch: 4,
		Size:  1 << 30,
		Rules: []cairn.AccessRule{ipRule("r1", c.inside, cairn.AccessRW)},
	}
	c.spec.Root, c.spec.Staging = c.newRoot()
	c.writeToDisk("hello", "world")
	c.e = h.New(t, c.guard)
	return c
}

func (c *exporterCase) newRoot() (root, staging string) {
	if c.h.Root != nil {
		return c.h.Root(c.T)
	}
	base := c.TempDir()
	root, staging = filepath.Join(base, "data"), filepath.Join(base, "staging")
	for _, dir := range []string{root, staging} {
		c.must(os.Mkdir(dir, 0o755))
	}
	return root, staging
}

func ipRule(id cairn.RuleID, from netip.Addr, level cairn.AccessLevel) cairn.AccessRule {
	return cairn.AccessRule{
		ID: id, Kind: cairn.AccessIP, Who: netip.PrefixFrom(from, from.BitLen()).String(), Level: level, State: cairn.RuleActive,
	}
}

// writeInBackground starts writing a file whose content is its name, and returns a channel for the
// result.
func (c *exporterCase) writeInBackground(at cairn.ExportLocation, name string) <-chan error {
	client, written := c.dialFrom(c.inside), make(chan error, 1)
	go func() { written <- client.Write(c.ctx, at, name, []byte(name)) }()
	return written
}

// expectWriteBlocked fails the test if a write completes while the export is quiesced. It watches
// the write for the duration of 50 reads, which are not blocked, and for at least 200 ms.
func (c *exporterCase) expectWriteBlocked(at cairn.ExportLocation, written <-chan error, name string) {
	c.Helper()
	started := time.Now()
	for rounds := 0; rounds < 50 || time.Since(started) < 200*time.Millisecond; rounds++ {
		c.expectRead(c.dialFrom(c.inside), at, "hello", "world")
		select {
		case err := <-written:
			c.Fatalf("a write completed while the export was quiesced: %v", err)
		default:
		}
		c.expectNotOnDisk(name)
	}
}

// startWrite starts a write that stays in progress until it is closed.
func (c *exporterCase) startWrite(at cairn.ExportLocation, name string) io.WriteCloser {
	c.Helper()
	upload, err := c.dialFrom(c.inside).Begin(c.ctx, at, name, []byte("first part, "))
	c.must(err)
	return upload
}

// expectLateWriteRejected finishes a write whose access was revoked while it was in progress, and
// checks that it fails and leaves no file.
func (c *exporterCase) expectLateWriteRejected(upload io.WriteCloser, name string) {
	c.Helper()
	c.expectNotOnDisk(name)
	// Ignore the error, because Close reports the result of the whole write.
	_, _ = upload.Write([]byte("second part"))
	if err := upload.Close(); err == nil {
		c.Errorf("a write was acknowledged after its access had been revoked")
	}
	c.expectNotOnDisk(name)
}

func (c *exporterCase) snapshotSpec(id cairn.SnapshotID, hello string) drivers.ExportSpec {
	spec := c.spec
	spec.ID.Snapshot, spec.ReadOnly, spec.Staging = id, true, ""
	spec.Root, _ = c.newRoot()
	c.must(os.WriteFile(filepath.Join(spec.Root, "hello"), []byte(hello), 0o644))
	return spec
}

func (c *exporterCase) mustExport(spec drivers.ExportSpec) []cairn.ExportLocation {
	c.Helper()
	spec.Rules = slices.Clone(spec.Rules)
	locations, err := c.e.Export(c.ctx, spec)
	c.must(err)
	if len(locations) == 0 {
		c.Fatalf("Export returned no location")
	}
	return locations
}

func (c *exporterCase) dialFrom(from netip.Addr) Client {
	return c.h.Dial(c.T, c.e, Identity{From: from})
}

func (c *exporterCase) readTestFile(from netip.Addr, at cairn.ExportLocation) error {
	_, err := c.dialFrom(from).Read(c.ctx, at, "hello")
	return err
}

func (c *exporterCase) expectRead(client Client, at cairn.ExportLocation, name, want string) {
	c.Helper()
	got, err := client.Read(c.ctx, at, name)
	if err != nil || string(got) != want {
		c.Fatalf("read %s: %q, %v; want %q", name, got, err, want)
	}
}

func (c *exporterCase) expectWrite(client Client, at cairn.ExportLocation, name, data string) {
	c.Helper()
	if err := client.Write(c.ctx, at, name, []byte(data)); err != nil {
		c.Fatalf("write %s: %v", name, err)
	}
	c.expectOnDisk(name, data)
}

// expectRejected fails the test unless the exporter explicitly rejected the request. A timeout does
// not count as a rejection.
func (c *exporterCase) expectRejected(what string, err error) {
	c.Helper()
	for _, rejection := range []error{cairn.ErrDenied, cairn.ErrUnauthenticated, cairn.ErrNotFound, cairn.ErrUnavailable, cairn.ErrStale} {
		if errors.Is(err, rejection) {
			return
		}
	}
	c.Errorf("%s: %v; want a rejection", what, err)
}

func (c *exporterCase) writeToDisk(name, data string) {
	c.Helper()
	c.must(os.WriteFile(filepath.Join(c.spec.Root, name), []byte(data), 0o644))
}

func (c *exporterCase) expectOnDisk(name, want string) {
	c.Helper()
	if got, err := os.ReadFile(filepath.Join(c.spec.Root, name)); err != nil || string(got) != want {
		c.Errorf("%s on disk: %q, %v; want %q", name, got, err, want)
	}
}

func (c *exporterCase) expectNotOnDisk(name string) {
	c.Helper()
	if _, err := os.Lstat(filepath.Join(c.spec.Root, name)); !errors.Is(err, os.ErrNotExist) {
		c.Errorf("%s is on disk (%v); want it absent", name, err)
	}
}

func (c *exporterCase) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

// fakeGuard is a drivers.Guard that allows every request until setError gives it an error to
// return.
type fakeGuard struct{ cause atomic.Pointer[error] }

func (g *fakeGuard) setError(cause error) { g.cause.Store(&cause) }

// Check implements drivers.Guard.
func (g *fakeGuard) Check(cairn.ReplicaID, uint64) error {
	if cause := g.cause.Load(); cause != nil {
		return *cause
	}
	return nil
}
