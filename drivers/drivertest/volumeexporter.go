package drivertest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// VolumeBlock is the size in bytes of each read and write in the volume suite.
const VolumeBlock = 4096

// volumeBlocks is the size of the suite's volumes, in blocks.
const volumeBlocks = 1024

// VolumeHarness adapts a session-based volume exporter, such as an iSCSI target, and its hosts to
// VolumeExporterConformance.
type VolumeHarness struct {
	// New starts an exporter without exports. The exporter must consult guard in Export, accept the
	// secrets from VolumeSecret, and stop when the test ends.
	New func(t *testing.T, guard drivers.Guard) drivers.Exporter
	// Login connects the host that the access rule identifies, using the given secret. A rejected
	// login returns an error immediately.
	Login func(t *testing.T, at cairn.ExportLocation, as cairn.AccessRule, secret string) (Host, error)
	// Patience is the timeout of each conformance test. The default is one minute; emulated
	// machines need more.
	Patience time.Duration
	// Protocol selects the clauses that depend on its traits. It may be empty for a SCSI target.
	Protocol cairn.Protocol
	// Rate limits all volumes, and selects the clause of limits for a SCSI target. Such a target serves
	// limited volumes in another way, so run the suite with and without it.
	Rate cairn.Rate
	// Rule replaces VolumeRule, for a protocol that has other names for hosts.
	Rule func(host string, level cairn.AccessLevel) cairn.AccessRule
}

// Host is a client that uses a volume as a disk. If its session ends, it logs in again
// automatically, and its I/O blocks until that succeeds. With Traits.PortNames, its I/O fails instead.
type Host interface {
	// Write fills a block with the given byte and flushes it.
	Write(ctx context.Context, block int, with byte) error
	// Read reports whether every byte of the block equals want.
	Read(ctx context.Context, block int, want byte) (bool, error)
	// Size returns the current size of the disk in bytes.
	Size(ctx context.Context) (int64, error)
}

// VolumeSecret returns the login secret that the suite uses for an attachment.
func VolumeSecret(id cairn.RuleID) string {
	secret, _ := cairn.AttachmentSecret([]byte("drivertest"), id)
	return secret
}

// VolumeRule returns an access rule that attaches the named host.
func VolumeRule(host string, level cairn.AccessLevel) cairn.AccessRule {
	id := cairn.RuleID("attachment-of-" + host)
	_, stored := cairn.AttachmentSecret([]byte("drivertest"), id)
	return cairn.AccessRule{ID: id, Kind: cairn.AccessHost, Who: host, Initiator: "iqn.2020-01.org.example:" + host, Level: level, Secret: stored}
}

// VolumeExporterConformance tests the contract of the exporters of all block protocols.
func VolumeExporterConformance(t *testing.T, h VolumeHarness) {
	type clause struct {
		name string
		run  func(*volumeCase)
	}
	clauses := []clause{
		{"an attached host reads and writes", (*volumeCase).testAttachedHostReadsAndWrites},
		{"unauthorized logins are rejected", (*volumeCase).testUnauthorizedLoginsAreRejected},
		{"rules are replaced as a whole", (*volumeCase).testExportReplacesRules},
		{"a host that may only read", (*volumeCase).testReadOnlyHostCannotWrite},
		{"a volume grows while it is attached", (*volumeCase).testVolumeGrowsWhileAttached},
		{"Exports lists what is served", (*volumeCase).testExportsAreListedInOrder},
		{"Unexport", (*volumeCase).testUnexportDisconnectsHosts},
		{"a host continues after an interruption", (*volumeCase).testHostContinuesAfterUnexport},
		{"a fence stops lower epochs", (*volumeCase).testFenceRejectsLowerEpochs},
		{"writes are held", (*volumeCase).testQuiesceBlocksWrites},
	}
	traits := h.Protocol.Traits()
	if !traits.Multipath {
		clauses = append(clauses, clause{"a snapshot beside its volume", (*volumeCase).testSnapshotAndVolumeExportsCoexist})
	}
	if traits.Holds { // The server is in this process, and sees each request.
		clauses = append(clauses, clause{"each request checks the guard", (*volumeCase).testRequestsCheckPermission})
	} else {
		clauses = append(clauses, clause{"the guard is checked", (*volumeCase).testExportChecksPermission})
	}
	switch {
	case traits.Paced || h.Rate != cairn.Rate{}:
		clauses = append(clauses, clause{"a limit delays requests", (*volumeCase).testRateIsLimited})
	case traits.BypassesFilter:
		clauses = append(clauses, clause{"a limit is rejected", (*volumeCase).testRateIsRejected})
	}
	for _, clause := range clauses {
		t.Run(clause.name, func(t *testing.T) { clause.run(newVolumeCase(t, h)) })
	}
}

// volumeCase is the fixture of one conformance test: an exporter and one volume with a read-write
// host.
type volumeCase struct {
	*testing.T
	h     VolumeHarness
	ctx   context.Context
	guard *fakeGuard
	e     drivers.Exporter
	spec  drivers.ExportSpec
}

func newVolumeCase(t *testing.T, h VolumeHarness) *volumeCase {
	ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(h.Patience, clauseTimeout))
	t.Cleanup(cancel)
	c := &volumeCase{T: t, h: h, ctx: ctx, guard: &fakeGuard{}}
	c.spec = drivers.ExportSpec{
		ID: drivers.ExportID{Replica: "0198c000-0000-7000-8000-0000000000a1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 4,
		Size: volumeBlocks * VolumeBlock, Rate: h.Rate, Rules: []cairn.AccessRule{c.newRule("web1", cairn.AccessRW)},
	}
	c.spec.Root = c.createDiskFile("disk", volumeBlocks)
	c.e = h.New(t, c.guard)
	return c
}

func (c *volumeCase) newRule(host string, level cairn.AccessLevel) cairn.AccessRule {
	if c.h.Rule != nil {
		return c.h.Rule(host, level)
	}
	return VolumeRule(host, level)
}

func (c *volumeCase) createDiskFile(name string, blocks int64) string {
	path := filepath.Join(c.TempDir(), name)
	c.must(os.WriteFile(path, nil, 0o600))
	c.must(os.Truncate(path, blocks*VolumeBlock))
	return path
}

func (c *volumeCase) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *volumeCase) mustExport(spec drivers.ExportSpec) []cairn.ExportLocation {
	c.Helper()
	locations, err := c.e.Export(c.ctx, spec)
	c.must(err)
	return locations
}

// locationForLevel returns the export location for hosts with the given access level.
func locationForLevel(locations []cairn.ExportLocation, level cairn.AccessLevel) cairn.ExportLocation {
	return locations[max(0, slices.IndexFunc(locations, func(l cairn.ExportLocation) bool { return l.ReadOnly == (level == cairn.AccessRO) }))]
}

func (c *volumeCase) mustLogin(at []cairn.ExportLocation, rule cairn.AccessRule) Host {
	c.Helper()
	host, err := c.h.Login(c.T, locationForLevel(at, rule.Level), rule, VolumeSecret(rule.ID))
	if err != nil {
		c.Fatalf("login of host %s: %v", rule.Who, err)
	}
	return host
}

func (c *volumeCase) expectLoginRejected(what string, at []cairn.ExportLocation, rule cairn.AccessRule, secret string) {
	c.Helper()
	if _, err := c.h.Login(c.T, locationForLevel(at, rule.Level), rule, secret); err == nil {
		c.Errorf("%s logged in, want a rejection", what)
	}
}

func (c *volumeCase) expectWrite(host Host, block int, with byte) {
	c.Helper()
	if err := host.Write(c.ctx, block, with); err != nil {
		c.Fatalf("write to block %d: %v", block, err)
	}
	c.expectOnDisk(block, with)
}

func (c *volumeCase) expectRead(host Host, block int, want byte) {
	c.Helper()
	if ok, err := host.Read(c.ctx, block, want); err != nil || !ok {
		c.Fatalf("read of block %d: %v, %v; want it full of %q", block, ok, err, want)
	}
}

func (c *volumeCase) expectOnDisk(block int, want byte) {
	c.Helper()
	file, err := os.Open(c.spec.Root)
	c.must(err)
	defer file.Close()
	got := make([]byte, VolumeBlock)
	if _, err := file.ReadAt(got, int64(block)*VolumeBlock); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{want}, VolumeBlock)) {
		c.Errorf("block %d on disk begins with %q, %v; want it full of %q", block, got[:8], err, want)
	}
}

// startWriteFromRevokedHost starts a write from a host whose access was revoked, which must block
// indefinitely. The returned function cancels the write and checks that it had no effect.
func (c *volumeCase) startWriteFromRevokedHost(host Host, block int) (check func()) {
	ctx, cancel := context.WithCancel(c.ctx)
	written := make(chan error, 1)
	go func() { written <- host.Write(ctx, block, 'x') }()
	return func() {
		c.Helper()
		cancel()
		if err := <-written; err == nil {
			c.Errorf("a write was acknowledged after the host's access had been revoked")
		}
		c.expectOnDisk(block, 0)
	}
}

func (c *volumeCase) testAttachedHostReadsAndWrites() {
	at := c.mustExport(c.spec)
	host := c.mustLogin(at, c.spec.Rules[0])
	c.expectWrite(host, 1, 'a')
	c.expectRead(host, 1, 'a')
	if size, err := host.Size(c.ctx); size != c.spec.Size || err != nil {
		c.Errorf("the host sees %d bytes, %v; want %d", size, err, c.spec.Size)
	}
	if again := c.mustExport(c.spec); !reflect.DeepEqual(again, at) { // Repeating an export changes nothing.
		c.Errorf("repeated Export() = %v, want %v", again, at)
	}
	c.expectWrite(host, 2, 'b')
}

func (c *volumeCase) testUnauthorizedLoginsAreRejected() {
	mine, other := c.spec.Rules[0], c.newRule("web2", cairn.AccessRW)
	at := c.mustExport(c.spec)
	secret := VolumeSecret(mine.ID)
	foreign := mine
	foreign.Initiator = other.Initiator
	if !c.h.Protocol.Traits().PortNames { // Ports have no secrets.
		c.expectLoginRejected("a host with a wrong secret", at, mine, secret+"x")
		c.expectLoginRejected("a host without a secret", at, mine, "")
	}
	c.expectLoginRejected("a host that is not attached", at, other, VolumeSecret(other.ID))
	if c.h.Protocol.Traits().Initiators || c.h.Protocol == "" {
		c.expectLoginRejected("another initiator with the secret", at, foreign, secret)
	}
	c.mustLogin(at, mine)
	c.spec.Rules = nil
	c.expectLoginRejected("a host of a volume that is not attached", c.mustExport(c.spec), mine, secret)
}

func (c *volumeCase) testExportReplacesRules() {
	one, two := c.spec.Rules[0], c.newRule("web2", cairn.AccessRW)
	host := c.mustLogin(c.mustExport(c.spec), one)
	c.spec.Rules = append(c.spec.Rules, two)
	second := c.mustLogin(c.mustExport(c.spec), two)
	c.expectWrite(host, 1, 'a')
	c.expectRead(second, 1, 'a')
	c.spec.Rules = []cairn.AccessRule{two}
	at := c.mustExport(c.spec)
	check := c.startWriteFromRevokedHost(host, 2)
	c.expectLoginRejected("a host whose rule was removed", at, one, VolumeSecret(one.ID))
	c.expectWrite(second, 3, 'b')
	check()
}

func (c *volumeCase) testReadOnlyHostCannotWrite() {
	reader := c.newRule("web2", cairn.AccessRO)
	c.spec.Rules = append(c.spec.Rules, reader)
	at := c.mustExport(c.spec)
	c.expectWrite(c.mustLogin(at, c.spec.Rules[0]), 1, 'a')
	host := c.mustLogin(at, reader)
	c.expectRead(host, 1, 'a')
	if err := host.Write(c.ctx, 2, 'x'); err == nil {
		c.Error("a write by a read-only host succeeded")
	}
	c.expectOnDisk(2, 0)
	if writer := reader; locationForLevel(at, cairn.AccessRO).ReadOnly {
		writer.Level = cairn.AccessRW
		c.expectLoginRejected("a read-only host at the writable location", at, writer, VolumeSecret(reader.ID))
	}
	c.spec.ReadOnly = true
	if at := c.mustExport(c.spec); slices.ContainsFunc(at, func(l cairn.ExportLocation) bool { return !l.ReadOnly }) {
		c.Errorf("a read-only volume has a writable location: %v", at)
	}
}

func (c *volumeCase) testVolumeGrowsWhileAttached() {
	host := c.mustLogin(c.mustExport(c.spec), c.spec.Rules[0])
	c.expectWrite(host, 1, 'a')
	c.spec.Size *= 2
	if _, err := c.e.Export(c.ctx, c.spec); !errors.Is(err, cairn.ErrPrecondition) {
		c.Errorf("Export of more than the volume's size: %v; want cairn.ErrPrecondition", err)
	}
	c.must(os.Truncate(c.spec.Root, c.spec.Size))
	c.mustExport(c.spec)
	c.expectRead(host, 1, 'a')
	again := c.mustLogin(c.mustExport(c.spec), c.spec.Rules[0])
	c.expectWrite(again, 2*volumeBlocks-1, 'b')
	if size, err := again.Size(c.ctx); size != c.spec.Size || err != nil {
		c.Errorf("the host sees %d bytes, %v; want %d", size, err, c.spec.Size)
	}
}

func (c *volumeCase) testSnapshotAndVolumeExportsCoexist() {
	snap := c.spec
	snap.ID.Snapshot, snap.ReadOnly, snap.Size = "0198c000-0000-7000-8000-0000000000c1", true, 0
	snap.Rules = []cairn.AccessRule{c.newRule("web2", cairn.AccessRO)}
	snap.Root = c.createDiskFile("snapshot", volumeBlocks/2)
	live, frozen := c.mustExport(c.spec), c.mustExport(snap)
	c.expectWrite(c.mustLogin(live, c.spec.Rules[0]), 1, 'a')
	host := c.mustLogin(frozen, snap.Rules[0])
	c.expectRead(host, 1, 0)
	if size, err := host.Size(c.ctx); size != volumeBlocks/2*VolumeBlock || err != nil {
		c.Errorf("a snapshot has %d bytes, %v", size, err)
	}
	c.must(c.e.Unexport(c.ctx, snap.ID))
	c.expectLoginRejected("a host of a snapshot that is not exported", frozen, snap.Rules[0], VolumeSecret(snap.Rules[0].ID))
}

func (c *volumeCase) testExportsAreListedInOrder() {
	other := c.spec
	other.ID.Replica, other.Share, other.Root = "0198c000-0000-7000-8000-0000000000a0", "0198c000-0000-7000-8000-0000000000b0", c.createDiskFile("other", volumeBlocks)
	other.Rules = []cairn.AccessRule{c.newRule("web2", cairn.AccessRW)}
	c.mustExport(c.spec)
	c.mustExport(other)
	if list, err := c.e.Exports(c.ctx); err != nil || !reflect.DeepEqual(list, []drivers.ExportSpec{other, c.spec}) {
		c.Errorf("Exports: %+v, %v", list, err)
	}
	c.spec.Root += "x"
	if _, err := c.e.Export(c.ctx, c.spec); !errors.Is(err, cairn.ErrNotFound) {
		c.Errorf("Export of a missing disk = %v, want cairn.ErrNotFound", err)
	}
	if list, err := c.e.Exports(c.ctx); err != nil || len(list) == 0 || len(list) > 1 && len(list[1].Rules) != 0 {
		c.Errorf("Exports() after the failed Export = %+v, %v; want the volume without hosts, or not at all", list, err)
	}
}

func (c *volumeCase) testUnexportDisconnectsHosts() {
	c.must(c.e.Unexport(c.ctx, c.spec.ID))
	at := c.mustExport(c.spec)
	host := c.mustLogin(at, c.spec.Rules[0])
	c.expectWrite(host, 1, 'a')
	c.must(c.e.Unexport(c.ctx, c.spec.ID))
	check := c.startWriteFromRevokedHost(host, 2)
	c.expectLoginRejected("a host of an unexported volume", at, c.spec.Rules[0], VolumeSecret(c.spec.Rules[0].ID))
	c.must(c.e.Unexport(c.ctx, c.spec.ID))
	if list, err := c.e.Exports(c.ctx); err != nil || len(list) != 0 {
		c.Errorf("Exports after Unexport: %v, %v; want none", list, err)
	}
	check()
}

func (c *volumeCase) testExportChecksPermission() {
	at := c.mustExport(c.spec)
	more := c.spec
	more.Rules = append(slices.Clone(c.spec.Rules), c.newRule("web2", cairn.AccessRW))
	for _, cause := range []error{cairn.ErrStale, cairn.ErrUnavailable} {
		c.guard.setError(cause)
		if _, err := c.e.Export(c.ctx, more); !errors.Is(err, cause) {
			c.Errorf("Export rejected by the guard = %v, want %v", err, cause)
		}
		c.expectLoginRejected("a host added by a rejected Export", at, more.Rules[1], VolumeSecret(more.Rules[1].ID))
	}
	c.guard.setError(nil)
	c.mustLogin(c.mustExport(more), more.Rules[1])
}

func (c *volumeCase) testRequestsCheckPermission() {
	host := c.mustLogin(c.mustExport(c.spec), c.spec.Rules[0])
	for _, cause := range []error{cairn.ErrStale, cairn.ErrUnavailable} {
		c.guard.setError(cause)
		ctx, cancel := context.WithTimeout(c.ctx, 100*time.Millisecond)
		if err := host.Write(ctx, 1, 'x'); !errors.Is(err, context.DeadlineExceeded) {
			c.Errorf("write while the guard returns %v: %v; want it to wait", cause, err)
		}
		cancel()
		c.expectOnDisk(1, 0)
		c.guard.setError(nil)
		c.expectWrite(host, 2, 'a')
	}
}

// testRateIsLimited adds, changes and removes a limit while a host is attached. A busy machine only
// makes the writes slower, so the test does not depend on its speed.
func (c *volumeCase) testRateIsLimited() {
	c.spec.Rate = cairn.Rate{}
	host := c.mustLogin(c.mustExport(c.spec), c.spec.Rules[0])
	c.expectWrite(host, 0, 'a')
	for i, rate := range []cairn.Rate{{Operations: 4}, {Bytes: 4 * VolumeBlock}, {}} {
		c.spec.Rate = rate
		c.mustExport(c.spec)
		c.expectRead(host, 0, byte('a'+i)) // The host may have to log in again, which must not count.
		start := time.Now()
		for block := range 6 {
			c.expectWrite(host, block, byte('b'+i))
		}
		if took := time.Since(start); rate != (cairn.Rate{}) && took < time.Second {
			c.Errorf("limit %+v: six writes at four a second took %v", rate, took)
		}
	}
}

func (c *volumeCase) testRateIsRejected() {
	host := c.mustLogin(c.mustExport(c.spec), c.spec.Rules[0])
	c.spec.Rate = cairn.Rate{Operations: 100}
	if _, err := c.e.Export(c.ctx, c.spec); !errors.Is(err, cairn.ErrNotSupported) {
		c.Errorf("Export with a limit = %v, want cairn.ErrNotSupported", err)
	}
	c.expectWrite(host, 1, 'a')
}

func (c *volumeCase) testHostContinuesAfterUnexport() {
	host := c.mustLogin(c.mustExport(c.spec), c.spec.Rules[0])
	c.expectWrite(host, 1, 'a')
	c.must(c.e.Unexport(c.ctx, c.spec.ID))
	written := make(chan error, 1)
	write := func() { written <- host.Write(c.ctx, 2, 'b') }
	canWait := !c.h.Protocol.Traits().PortNames
	if canWait {
		go write()
	}
	c.spec.Epoch++
	if at := c.mustExport(c.spec); !canWait {
		host = c.mustLogin(at, c.spec.Rules[0]) // Linux may have set the size of the failing disk to 0.
		write()
	}
	c.must(<-written)
	c.expectOnDisk(2, 'b')
	c.expectRead(host, 1, 'a')
}

func (c *volumeCase) testFenceRejectsLowerEpochs() {
	at := c.mustExport(c.spec)
	host := c.mustLogin(at, c.spec.Rules[0])
	c.must(c.e.Fence(c.ctx, c.spec.ID.Replica, c.spec.Epoch))
	c.expectWrite(host, 1, 'a')
	c.must(c.e.Fence(c.ctx, c.spec.ID.Replica, c.spec.Epoch+1))
	check := c.startWriteFromRevokedHost(host, 2)
	c.expectLoginRejected("a host of a fenced epoch", at, c.spec.Rules[0], VolumeSecret(c.spec.Rules[0].ID))
	if _, err := c.e.Export(c.ctx, c.spec); !errors.Is(err, cairn.ErrStale) {
		c.Errorf("Export with a fenced epoch = %v, want cairn.ErrStale", err)
	}
	check()
	c.spec.Epoch++
	c.expectWrite(c.mustLogin(c.mustExport(c.spec), c.spec.Rules[0]), 3, 'b')
}

func (c *volumeCase) testQuiesceBlocksWrites() {
	quiescer, ok := c.e.(drivers.Quiescer)
	if !ok {
		c.Skip("skipped clause: the exporter is not a Quiescer")
	}
	host := c.mustLogin(c.mustExport(c.spec), c.spec.Rules[0])
	c.expectWrite(host, 1, 'a')
	resume, err := quiescer.Quiesce(c.ctx, c.spec.ID)
	if c.h.Protocol.Traits().PortNames { // The host would get errors.
		if !errors.Is(err, cairn.ErrNotSupported) {
			c.Errorf("Quiesce() = %v, want cairn.ErrNotSupported", err)
		}
		c.expectWrite(host, 2, 'b')
		return
	}
	c.must(err)
	written := make(chan error, 1)
	go func() { written <- host.Write(c.ctx, 2, 'b') }()
	select {
	case err := <-written:
		c.Errorf("a write completed while the export was quiesced: %v", err)
	case <-time.After(300 * time.Millisecond):
	}
	c.expectOnDisk(2, 0)
	resume()
	resume()
	c.must(<-written)
	c.expectOnDisk(2, 'b')
}
