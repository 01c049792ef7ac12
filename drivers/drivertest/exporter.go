package drivertest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// clauseTimeout is the default timeout of one conformance test. It is far longer than a healthy
// driver needs, and ensures that a hang fails a named subtest.
const clauseTimeout = time.Minute

// ExporterHarness adapts an exporter and its clients to ExporterConformance.
type ExporterHarness struct {
	// New starts an exporter without exports, which consults guard on every request. The exporter
	// must stop when the test ends.
	New func(t *testing.T, guard drivers.Guard) drivers.Exporter
	// Dial returns a client that reaches the exporter as the given identity.
	Dial func(t *testing.T, e drivers.Exporter, as Identity) Client
	// UserRule returns an access rule for a user, and the matching password. It is nil if the
	// exporter does not authenticate users; the suite then uses only ip rules.
	UserRule func(t *testing.T, user string, level cairn.AccessLevel) (rule cairn.AccessRule, password string)
	// Root creates an empty directory that the exporter can serve, and a staging directory next to
	// it. If it is nil, the suite uses temporary directories.
	Root func(t *testing.T) (root, staging string)
	// Inside and Outside are the source addresses of two clients. They default to two loopback
	// addresses.
	Inside, Outside netip.Addr
	// GuardOnExport is set if the exporter consults the guard only in Export, not on every request.
	// Revoking access then requires Fence.
	GuardOnExport bool
	// Patience is the timeout of each conformance test. The default is one minute; emulated
	// machines need more.
	Patience time.Duration
	// OneLevel is set if all ip rules of an export must have the same access level.
	OneLevel bool
	// RefusesSize is set if the exporter cannot enforce a size and rejects specs with EnforceSize.
	RefusesSize bool
}

// Identity holds a client's credentials and source address.
type Identity struct {
	User     string // empty to send no credentials
	Password string
	From     netip.Addr
}

// Client accesses files in a share. The name parameter is a file in the export's root directory.
//
// A rejected request returns an error that wraps cairn.ErrDenied (no matching rule, or read-only),
// cairn.ErrUnauthenticated, cairn.ErrNoSpace, cairn.ErrNotFound or cairn.ErrUnavailable. A
// connection that the exporter closed may return any error.
type Client interface {
	Read(ctx context.Context, at cairn.ExportLocation, name string) ([]byte, error)
	Write(ctx context.Context, at cairn.ExportLocation, name string, data []byte) error
	// Begin starts a write that stays in progress until it is closed. It returns after the exporter
	// has received the request and the bytes in first. Close returns the result of the whole write.
	Begin(ctx context.Context, at cairn.ExportLocation, name string, first []byte) (io.WriteCloser, error)
}

// ExporterConformance tests an exporter against the contract of drivers.Exporter. It also tests
// drivers.Quiescer and drivers.StandbyServer if the exporter implements them.
func ExporterConformance(t *testing.T, h ExporterHarness) {
	for _, clause := range exporterClauses {
		t.Run(clause.name, func(t *testing.T) { clause.run(newExporterCase(t, h)) })
	}
}

var exporterClauses = []struct {
	name string
	run  func(*exporterCase)
}{
	{"export serves the data and is idempotent", (*exporterCase).testExportIsIdempotent},
	{"rules are replaced as a whole set", (*exporterCase).testExportReplacesRules},
	{"empty rules deny all clients", (*exporterCase).testEmptyRulesDenyAll},
	{"a rule grants its level and no more", (*exporterCase).testAccessLevelsAreEnforced},
	{"users are authenticated by password", (*exporterCase).testPasswordAuthentication},
	{"a read-only export refuses writes that a rule allows", (*exporterCase).testReadOnlyExportRejectsWrites},
	{"a snapshot is exported beside its replica", (*exporterCase).testSnapshotAndReplicaExportsCoexist},
	{"a standby serves its newest sync point read-only", (*exporterCase).testStandbyServesNewestSnapshot},
	{"exports lists what is served, in order", (*exporterCase).testExportsAreListedInOrder},
	{"unexport of an absent export succeeds", (*exporterCase).testUnexportIsIdempotent},
	{"unexport aborts requests in progress", (*exporterCase).testUnexportAbortsRequests},
	{"the guard is checked", (*exporterCase).testRequestsFailWithoutPermission},
	{"fence stops lower epochs and no higher ones", (*exporterCase).testFenceRejectsLowerEpochs},
	{"fence ends a write in progress", (*exporterCase).testFenceAbortsWrites},
	{"the size is enforced and a refused write leaves nothing", (*exporterCase).testSizeIsEnforced},
	{"a symbolic link does not lead out of the export", (*exporterCase).testSymlinksCannotEscapeExport},
	{"quiesce blocks writes until resume", (*exporterCase).testQuiesceBlocksWrites},
	{"quiesce ends with its context", (*exporterCase).testQuiesceEndsOnCancel},
}

func (c *exporterCase) testExportIsIdempotent() {
	first := c.mustExport(c.spec)
	again := c.mustExport(c.spec)
	if !reflect.DeepEqual(first, again) {
		c.Errorf("locations changed when the same export was repeated: %v, then %v", first, again)
	}
	c.expectRead(c.dialFrom(c.inside), again[0], "hello", "world")
	c.expectWrite(c.dialFrom(c.inside), again[0], "new", "bytes")
	c.expectOnDisk("new", "bytes")
}

func (c *exporterCase) testExportReplacesRules() {
	at := c.mustExport(c.spec)[0]
	c.expectRead(c.dialFrom(c.inside), at, "hello", "world")
	c.expectRejected("a client without a rule", c.readTestFile(c.outside, at))

	c.spec.Rules = []cairn.AccessRule{ipRule("r2", c.outside, cairn.AccessRW)}
	at = c.mustExport(c.spec)[0]
	c.expectRejected("a client whose rule was replaced", c.readTestFile(c.inside, at))
	c.expectRead(c.dialFrom(c.outside), at, "hello", "world")
}

func (c *exporterCase) testEmptyRulesDenyAll() {
	c.spec.Rules = nil
	at := c.mustExport(c.spec)[0]
	c.expectRejected("a client of an export without rules", c.readTestFile(c.inside, at))
}

func (c *exporterCase) testAccessLevelsAreEnforced() {
	reader, writer := ipRule("r1", c.inside, cairn.AccessRO), ipRule("r2", c.outside, cairn.AccessRW)
	c.spec.Rules = []cairn.AccessRule{reader, writer}
	if c.h.OneLevel {
		if _, err := c.e.Export(c.ctx, c.spec); !errors.Is(err, cairn.ErrNotSupported) {
			c.Errorf("Export with hosts of two levels: %v; want cairn.ErrNotSupported", err)
		}
		c.spec.Rules = []cairn.AccessRule{reader}
	}
	at := c.mustExport(c.spec)[0]
	c.expectRead(c.dialFrom(c.inside), at, "hello", "world")
	c.expectRejected("a write with an ro rule", c.dialFrom(c.inside).Write(c.ctx, at, "no", []byte("x")))
	c.expectNotOnDisk("no")
	if c.h.OneLevel {
		c.spec.Rules = []cairn.AccessRule{writer}
		at = c.mustExport(c.spec)[0]
	}
	c.expectWrite(c.dialFrom(c.outside), at, "yes", "x")
}

func (c *exporterCase) testPasswordAuthentication() {
	if c.h.UserRule == nil {
		c.Skip("skipped clause: the exporter does not authenticate users")
	}
	rule, password := c.h.UserRule(c.T, "alice", cairn.AccessRW)
	c.spec.Rules = []cairn.AccessRule{rule}
	at := c.mustExport(c.spec)[0]
	alice := Identity{User: "alice", Password: password, From: c.outside}
	c.expectRead(c.h.Dial(c.T, c.e, alice), at, "hello", "world")
	c.expectWrite(c.h.Dial(c.T, c.e, alice), at, "hers", "x")
	for what, identity := range map[string]Identity{
		"a wrong password":    {User: "alice", Password: password + "x", From: c.outside},
		"an empty password":   {User: "alice", From: c.outside},
		"another user's name": {User: "bob", Password: password, From: c.outside},
		"no credentials":      {From: c.outside},
	} {
		_, err := c.h.Dial(c.T, c.e, identity).Read(c.ctx, at, "hello")
		c.expectRejected(what, err)
	}
}

func (c *exporterCase) testReadOnlyExportRejectsWrites() {
	c.spec.ReadOnly = true
	at := c.mustExport(c.spec)[0]
	c.expectRead(c.dialFrom(c.inside), at, "hello", "world")
	c.expectRejected("a write to a read-only export", c.dialFrom(c.inside).Write(c.ctx, at, "no", []byte("x")))
	c.expectNotOnDisk("no")
}

func (c *exporterCase) testSnapshotAndReplicaExportsCoexist() {
	snap := c.snapshotSpec("0198c000-0000-7000-8000-0000000000c1", "yesterday")
	live, frozen := c.mustExport(c.spec)[0], c.mustExport(snap)[0]
	c.expectRead(c.dialFrom(c.inside), live, "hello", "world")
	c.expectRead(c.dialFrom(c.inside), frozen, "hello", "yesterday")
	c.expectRejected("a write to a snapshot", c.dialFrom(c.inside).Write(c.ctx, frozen, "hello", []byte("x")))
	c.must(c.e.Unexport(c.ctx, snap.ID))
	c.expectRejected("a read of a snapshot that is no longer exported", c.readTestFile(c.inside, frozen))
	c.expectRead(c.dialFrom(c.inside), live, "hello", "world")
}

func (c *exporterCase) testStandbyServesNewestSnapshot() {
	first := c.snapshotSpec("0198c000-0000-7000-8000-0000000000c1", "one")
	second := c.snapshotSpec("0198c000-0000-7000-8000-0000000000c2", "two")
	first.Standby, second.Standby = true, true
	server, ok := c.e.(drivers.StandbyServer)
	if !ok {
		if _, err := c.e.Export(c.ctx, first); !errors.Is(err, cairn.ErrNotSupported) {
			c.Errorf("Export of a standby without StandbyServer = %v, want cairn.ErrNotSupported", err)
		}
		return
	}
	live, at := c.mustExport(c.spec)[0], c.mustExport(first)[0]
	c.expectRead(c.dialFrom(c.inside), at, "hello", "one")
	again := c.mustExport(second)[0]
	// Export the older snapshot again. The newest one must still be served.
	c.mustExport(first)
	if !at.ReadOnly || again != at || at.URL == live.URL {
		c.Errorf("standby locations = %v, then %v; share location = %v", at, again, live)
	}
	c.expectRead(c.dialFrom(c.inside), at, "hello", "two")
	c.expectRejected("a write to a standby", c.dialFrom(c.inside).Write(c.ctx, at, "hello", []byte("x")))
	_, err := server.InUse(c.ctx, first.ID)
	c.must(err)
	c.must(c.e.Unexport(c.ctx, first.ID))
	c.expectRead(c.dialFrom(c.inside), at, "hello", "two")
	c.expectRead(c.dialFrom(c.inside), live, "hello", "world")
	c.must(c.e.Unexport(c.ctx, second.ID))
	c.expectRejected("a read of a standby that is no longer exported", c.readTestFile(c.inside, at))
	if used, err := server.InUse(c.ctx, second.ID); err != nil || used {
		c.Errorf("InUse of an absent export: %t, %v", used, err)
	}
}

func (c *exporterCase) testExportsAreListedInOrder() {
	if list, err := c.e.Exports(c.ctx); err != nil || len(list) != 0 {
		c.Fatalf("Exports of a new exporter: %v, %v; want none", list, err)
	}
	later := c.snapshotSpec("0198c000-0000-7000-8000-0000000000c2", "two")
	earlier := c.snapshotSpec("0198c000-0000-7000-8000-0000000000c1", "one")
	want := []drivers.ExportSpec{c.spec, earlier, later}
	for _, spec := range []drivers.ExportSpec{later, c.spec, earlier} {
		c.mustExport(spec)
	}
	list, err := c.e.Exports(c.ctx)
	c.must(err)
	if !reflect.DeepEqual(list, want) {
		c.Errorf("Exports:\n got %+v\nwant %+v", list, want)
	}
}

func (c *exporterCase) testUnexportIsIdempotent() {
	c.must(c.e.Unexport(c.ctx, c.spec.ID))
	at := c.mustExport(c.spec)[0]
	c.must(c.e.Unexport(c.ctx, c.spec.ID))
	c.must(c.e.Unexport(c.ctx, c.spec.ID))
	c.expectRejected("a read after Unexport", c.readTestFile(c.inside, at))
	if list, err := c.e.Exports(c.ctx); err != nil || len(list) != 0 {
		c.Errorf("Exports after Unexport: %v, %v; want none", list, err)
	}
	c.expectOnDisk("hello", "world")
}

func (c *exporterCase) testUnexportAbortsRequests() {
	at := c.mustExport(c.spec)[0]
	upload := c.startWrite(at, "half")
	c.must(c.e.Unexport(c.ctx, c.spec.ID))
	c.expectLateWriteRejected(upload, "half")
}

func (c *exporterCase) testRequestsFailWithoutPermission() {
	at := c.mustExport(c.spec)[0]
	if c.h.GuardOnExport {
		c.testExportChecksPermission(at)
		return
	}
	for _, cause := range []error{cairn.ErrStale, cairn.ErrUnavailable} {
		c.guard.setError(cause)
		c.expectRejected("a write that the guard rejects", c.dialFrom(c.inside).Write(c.ctx, at, "no", []byte("x")))
		c.expectNotOnDisk("no")
		c.guard.setError(nil)
		c.expectRead(c.dialFrom(c.inside), at, "hello", "world")
	}
	c.expectWrite(c.dialFrom(c.inside), at, "yes", "x")
}

// testExportChecksPermission makes drivers.Guard deny serving the replica. Export must then fail
// and leave the existing export unchanged.
func (c *exporterCase) testExportChecksPermission(at cairn.ExportLocation) {
	wider := c.spec
	wider.Rules = append(slices.Clone(c.spec.Rules), ipRule("r2", c.outside, cairn.AccessRW))
	for _, cause := range []error{cairn.ErrStale, cairn.ErrUnavailable} {
		c.guard.setError(cause)
		if _, err := c.e.Export(c.ctx, wider); !errors.Is(err, cause) {
			c.Errorf("Export rejected by the guard = %v, want %v", err, cause)
		}
		c.expectRejected("a client of a rule that was not exported", c.readTestFile(c.outside, at))
	}
	c.guard.setError(nil)
	c.mustExport(wider)
	c.expectRead(c.dialFrom(c.outside), at, "hello", "world")
}

func (c *exporterCase) testFenceRejectsLowerEpochs() {
	at := c.mustExport(c.spec)[0]
	// Fence only the epochs below the export's own, which must not affect its writes.
	c.must(c.e.Fence(c.ctx, c.spec.ID.Replica, c.spec.Epoch))
	c.expectWrite(c.dialFrom(c.inside), at, "before", "x")
	c.must(c.e.Fence(c.ctx, c.spec.ID.Replica, c.spec.Epoch+1))
	c.expectRejected("a write with a fenced epoch", c.dialFrom(c.inside).Write(c.ctx, at, "no", []byte("x")))
	c.expectNotOnDisk("no")

	if locations, err := c.e.Export(c.ctx, c.spec); err == nil {
		c.expectRejected("a write with a fenced epoch after a new Export", c.dialFrom(c.inside).Write(c.ctx, locations[0], "no", []byte("x")))
		c.expectNotOnDisk("no")
	} else if !errors.Is(err, cairn.ErrStale) {
		c.Errorf("Export with a fenced epoch = %v, want cairn.ErrStale", err)
	}
	c.spec.Epoch++
	at = c.mustExport(c.spec)[0]
	c.expectWrite(c.dialFrom(c.inside), at, "after", "x")
	// Fencing a replica that is not exported succeeds.
	c.must(c.e.Fence(c.ctx, "0198c000-0000-7000-8000-0000000000ff", 9))
	c.expectWrite(c.dialFrom(c.inside), at, "after", "y")
}

func (c *exporterCase) testFenceAbortsWrites() {
	at := c.mustExport(c.spec)[0]
	upload := c.startWrite(at, "half")
	c.must(c.e.Fence(c.ctx, c.spec.ID.Replica, c.spec.Epoch+1))
	c.expectLateWriteRejected(upload, "half")
}

func (c *exporterCase) testSizeIsEnforced() {
	c.spec.Size, c.spec.EnforceSize = 64<<10, true
	if c.h.RefusesSize {
		if _, err := c.e.Export(c.ctx, c.spec); !errors.Is(err, cairn.ErrNotSupported) {
			c.Errorf("Export of a size that cannot be enforced: %v; want cairn.ErrNotSupported", err)
		}
		return
	}
	at := c.mustExport(c.spec)[0]
	client := c.dialFrom(c.inside)
	c.must(client.Write(c.ctx, at, "fits", bytes.Repeat([]byte("a"), 40<<10)))
	err := client.Write(c.ctx, at, "fits-not", bytes.Repeat([]byte("b"), 40<<10))
	if !errors.Is(err, cairn.ErrNoSpace) {
		c.Errorf("a write beyond the size: %v; want cairn.ErrNoSpace", err)
	}
	c.expectNotOnDisk("fits-not")
	if left, err := os.ReadDir(c.spec.Staging); err != nil || len(left) != 0 {
		c.Errorf("a rejected write left %v in the staging directory (%v)", left, err)
	}
	// When a file is overwritten, its old contents must not count against the size limit.
	c.must(client.Write(c.ctx, at, "fits", bytes.Repeat([]byte("c"), 40<<10)))
}

func (c *exporterCase) testSymlinksCannotEscapeExport() {
	secret := filepath.Join(c.TempDir(), "secret")
	c.must(os.WriteFile(secret, []byte("secret"), 0o644))
	c.must(os.Symlink(secret, filepath.Join(c.spec.Root, "leak")))
	at := c.mustExport(c.spec)[0]
	if got, err := c.dialFrom(c.inside).Read(c.ctx, at, "leak"); err == nil && bytes.Contains(got, []byte("secret")) {
		c.Errorf("a link out of the export was followed: read %q", got)
	}
	// Ignore the result: the write may replace the symbolic link or be rejected, but must not
	// follow it.
	_ = c.dialFrom(c.inside).Write(c.ctx, at, "leak", []byte("changed"))
	if got, err := os.ReadFile(secret); err != nil || string(got) != "secret" {
		c.Errorf("a write went through a link out of the export: %q, %v", got, err)
	}
}

func (c *exporterCase) testQuiesceBlocksWrites() {
	quiescer, ok := c.e.(drivers.Quiescer)
	if !ok {
		c.Skip("skipped clause: the exporter is not a Quiescer")
	}
	resume, err := quiescer.Quiesce(c.ctx, drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000ff"})
	c.must(err) // Quiesce succeeds for an export that does not exist.
	resume()

	at := c.mustExport(c.spec)[0]
	resume, err = quiescer.Quiesce(c.ctx, c.spec.ID)
	c.must(err)
	written := c.writeInBackground(at, "held")
	c.expectWriteBlocked(at, written, "held")
	resume()
	resume()
	c.must(<-written)
	c.expectOnDisk("held", "held")
	c.expectWrite(c.dialFrom(c.inside), at, "next", "x")
}

func (c *exporterCase) testQuiesceEndsOnCancel() {
	quiescer, ok := c.e.(drivers.Quiescer)
	if !ok {
		c.Skip("skipped clause: the exporter is not a Quiescer")
	}
	at := c.mustExport(c.spec)[0]
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	resume, err := quiescer.Quiesce(ctx, c.spec.ID)
	c.must(err)
	written := c.writeInBackground(at, "held")
	c.expectWriteBlocked(at, written, "held")
	cancel()
	select {
	case err := <-written:
		c.must(err)
	case <-c.ctx.Done():
		c.Fatal("a write is still blocked after the context of Quiesce was cancelled")
	}
	resume()
	c.expectOnDisk("held", "held")
}
