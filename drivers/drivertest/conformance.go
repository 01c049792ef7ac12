package drivertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// clause pairs one requirement of the pool contract (see package drivers) with the test that checks
// it.
type clause struct {
	name  string
	needs cairn.Capability // required capability, without which the clause is skipped; "" for none
	run   func(*poolCase)
	// offered reports whether a pool meets requirements that no capability expresses. It may be
	// nil.
	offered func(drivers.Pool) bool
	// filesOnly is the reason why the clause does not apply to volumes, or "" if it does.
	filesOnly string
}

var poolClauses = []clause{
	{name: "1 identity: the object carries its ID and epoch", run: (*poolCase).testObjectStoresIDAndEpoch},
	{name: "1 identity: what has no mark is foreign and never touched", run: (*poolCase).testUnmanagedObjectIsNeverModified},
	{name: "2 create: the same specification succeeds", run: (*poolCase).testCreateIsIdempotent},
	{name: "2 create: another specification is ErrExists", run: (*poolCase).testCreateRejectsDifferentSpec},
	{name: "3 delete: of what is absent succeeds", run: (*poolCase).testDeleteIsIdempotent},
	{name: "3 delete: a replica in use is ErrInUse", needs: cairn.CapSnapshot, run: (*poolCase).testDeleteRejectsReplicaInUse},
	{name: "4 absence must be proven", run: (*poolCase).testBrokenPoolNeverReportsNotFound},
	{name: "5 the commit point comes last", run: (*poolCase).testCrashedCreateIsNeverHalfReady},
	{name: "6 no hidden state", run: (*poolCase).testStateSurvivesRestart},
	{name: "7 cancellation: a cancelled call changes nothing", run: (*poolCase).testCancelledCallChangesNothing},
	{name: "7 cancellation: a call that hangs returns", run: (*poolCase).testHungCallReturnsOnCancel},
	{name: "8 epochs: a lower one is ErrStale, also after a restart", run: (*poolCase).testLowerEpochIsRejected},
	{name: "8 epochs: every call raises the epoch", run: (*poolCase).testEveryCallRaisesEpoch},
	{name: "calls on different IDs run at the same time", run: (*poolCase).testConcurrentCalls},
	{name: "bad input is ErrInvalid", run: (*poolCase).testRejectsInvalidInput},
	{name: "info is plausible", run: (*poolCase).testInfoIsPlausible},
	{name: "formats: a replica keeps its format", run: (*poolCase).testFormatsAreNotMixed},
	{name: "resize: sets the size and refuses to lose data", needs: cairn.CapResize, run: (*poolCase).testResize, filesOnly: "a volume never shrinks"},
	{name: "snapshot: is a point in time", needs: cairn.CapSnapshot, run: (*poolCase).testSnapshotIsPointInTime},
	{name: "snapshot: create and delete are idempotent", needs: cairn.CapSnapshot, run: (*poolCase).testSnapshotIsIdempotent},
	{name: "revert: restores the data every time", needs: cairn.CapRevert, run: (*poolCase).testRevert},
	{name: "revert: keeps newer snapshots", needs: cairn.CapRevert, run: (*poolCase).testRevertKeepsNewerSnapshots},
	{name: "clone: is an independent replica", needs: cairn.CapClone, run: (*poolCase).testClone},
	{name: "adopt: keeps the data", needs: cairn.CapAdopt, run: (*poolCase).testAdoptKeepsData},
	{name: "adopt: rejects invalid objects", needs: cairn.CapAdopt, run: (*poolCase).testAdoptRejectsInvalidObjects},
	{name: "release: leaves the data", needs: cairn.CapAdopt, run: (*poolCase).testReleaseKeepsData},
	{name: "adopt snapshot: keeps the data through adoption and release", needs: cairn.CapAdoptSnapshot, run: (*poolCase).testAdoptAndReleaseSnapshot},
	{name: "survey: lists adoptable objects", needs: cairn.CapAdopt, offered: canListUnmanaged, run: (*poolCase).testSurveyListsAdoptableObjects},
	{name: "usage: counts the data without snapshots", needs: cairn.CapUsage, run: (*poolCase).testUsageExcludesSnapshots},
	{name: "measure: reports the usage of replicas and snapshots", needs: cairn.CapUsage, offered: canMeasureUsage, run: (*poolCase).testMeasureAgreesWithUsage},
	{name: "edge case files are preserved, copied and removed", run: (*poolCase).testEdgeCaseData, filesOnly: "a volume has no names and attributes"},
	{name: "group snapshot: all or none", offered: isGroupSnapshotter, run: (*poolCase).testGroupSnapshotIsAtomic},
	{name: "role: lasts until the epoch rises", offered: canRecordRole, run: (*poolCase).testActiveRoleLastsOneEpoch},
	{name: "seal: rejects writes until unsealed", offered: canSetReadOnly, run: (*poolCase).testSealBlocksWritesUntilUnseal},
	{name: "send: what is sent is what is received", offered: canSendAndReceive, run: (*poolCase).testSendAndReceive},
	{name: "send: continues after a revert to an older snapshot", offered: canSendAndReceive, run: (*poolCase).testSendAfterRevert},
	{name: "send: archives continue after a revert to an older snapshot", offered: canSendAcrossDrivers, run: (*poolCase).testExchangeAfterRevert},
	{name: "send: a missing base fails before the first byte", offered: canSendAndReceive, run: (*poolCase).testSendFromMissingBase},
	{name: "send: the snapshot is pinned during a send", offered: canSendAndReceive, run: (*poolCase).testSendPinsSnapshot},
	{name: "send: changed is 0 only if nothing has changed", offered: canSendAndReceive, run: (*poolCase).testChangedDetectsWrites},
	{name: "receive: an existing snapshot is not read again", offered: isReceiver, run: (*poolCase).testReceiveSkipsExistingSnapshot},
	{name: "receive: a wrong or missing base is rejected", offered: isReceiver, run: (*poolCase).testReceiveRejectsWrongBase},
	{name: "receive: diverged data is not rolled back", offered: isReceiver, run: (*poolCase).testReceiveKeepsDivergedData},
	{name: "receive: goes on from an older snapshot, and what has diverged stays", offered: isReceiver, run: (*poolCase).testReceivePreservesDivergedSnapshot},
	{name: "receive: goes on where it broke off", offered: isReceiver, run: (*poolCase).testReceiveResumes},
	{name: "receive: an interrupted receive can be abandoned", offered: isReceiver, run: (*poolCase).testAbandonDiscardsPartialReceive},
}

// Conformance runs every clause of the pool contract as a subtest on fresh storage. It skips
// clauses whose capability the pool lacks, and logs how many it skipped.
func Conformance(t *testing.T, h Harness) {
	clauses := poolClauses
	if replicaFormat(h.Data) == cairn.FormatBlock {
		clauses = slices.Concat(clauses, volumeClauses)
	}
	if len(h.Clauses) > 0 {
		clauses = slices.DeleteFunc(slices.Clone(clauses), func(cl clause) bool {
			return !slices.ContainsFunc(h.Clauses, func(prefix string) bool { return strings.HasPrefix(cl.name, prefix) })
		})
	}
	if len(clauses) == 0 {
		t.Fatalf("no clause begins with any of %q", h.Clauses)
	}
	clauses = testshard.Select(t, clauses)
	var skipped []string
	for _, cl := range clauses {
		t.Run(cl.name, func(t *testing.T) {
			if cl.filesOnly != "" && replicaFormat(h.Data) == cairn.FormatBlock {
				skipped = append(skipped, cl.name)
				t.Skipf("skipped clause: %s", cl.filesOnly)
			}
			c := newPoolCase(t, h)
			if !(Action{Needs: cl.needs, Offered: cl.offered}).canRunOn(c.p) {
				skipped = append(skipped, cl.name)
				t.Skipf("skipped clause: the pool cannot %s", cmp.Or(string(cl.needs), "do that"))
			}
			cl.run(c)
		})
	}
	t.Logf("clauses: %d run, %d skipped", len(clauses)-len(skipped), len(skipped))
}

// cancelTimeout is how soon a call must return after its context is cancelled.
const cancelTimeout = 5 * time.Second

// poolCase is the fixture of one conformance test: a pool on fresh storage.
type poolCase struct {
	*testing.T
	h   Harness
	s   Storage
	p   drivers.Pool
	ctx context.Context
}

func newPoolCase(t *testing.T, h Harness) *poolCase {
	ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(h.Patience, clauseTimeout))
	t.Cleanup(cancel)
	c := &poolCase{T: t, h: h, ctx: ctx}
	var remove func()
	c.s, remove = h.New(t)
	t.Cleanup(remove)
	c.openPool(runStepWithoutFaults)
	t.Cleanup(func() { c.must(c.s.Close(c.p)) })
	return c
}

func (c *poolCase) createSpec(id cairn.ReplicaID, epoch uint64, size int64) drivers.CreateSpec {
	return newCreateSpec(c.h.Data, id, epoch, size)
}

func (c *poolCase) openPool(step Step) {
	c.Helper()
	var err error
	c.p, err = c.s.Open(c.ctx, step)
	c.must(err)
}

// restartPool closes and reopens the pool, as a process restart would.
func (c *poolCase) restartPool(step Step) {
	c.Helper()
	c.must(c.s.Close(c.p))
	c.openPool(step)
}

func (c *poolCase) testObjectStoresIDAndEpoch() {
	created := c.mustCreate("r1", 7, gib)
	if created.ID != "r1" || created.Epoch != 7 || created.Size != gib || !created.Ready || created.Root == "" {
		c.Errorf("Create returned %+v", created)
	}
	c.mustCreate("r0", 3, 2*gib)
	for range 2 {
		if got := c.mustStat("r1"); got.ID != "r1" || got.Epoch != 7 || got.Size != gib || !got.Ready || got.Root != created.Root {
			c.Errorf("Stat: %+v; want what Create returned: %+v", got, created)
		}
		list, err := c.p.List(c.ctx)
		c.must(err)
		if len(list) != 2 || list[0].ID != "r0" || list[1].ID != "r1" || list[0].Epoch != 3 || list[1].Epoch != 7 {
			c.Errorf("List: %+v; want r0 and r1 in order, with their epochs", list)
		}
		c.restartPool(runStepWithoutFaults)
	}
}

func (c *poolCase) testUnmanagedObjectIsNeverModified() {
	c.runActions(createUnmanagedAction("r1", "theirs"))
	before := c.observePool()
	_, err := c.p.Stat(c.ctx, "r1")
	c.expectUnmanagedObjectError("Stat", err)
	_, err = c.p.Create(c.ctx, c.createSpec("r1", 1, gib))
	c.expectUnmanagedObjectError("Create", err)
	c.expectUnmanagedObjectError("Delete", c.p.Delete(c.ctx, "r1", 1))
	if list, err := c.p.List(c.ctx); err != nil || len(list) != 0 {
		c.Errorf("List of a pool without replicas: %+v, %v", list, err)
	}
	c.expectPoolUnchanged(before)
}

func (c *poolCase) expectUnmanagedObjectError(what string, err error) {
	c.Helper()
	if !errors.Is(err, cairn.ErrExists) || !strings.Contains(err.Error(), "foreign") {
		c.Errorf("%s on a foreign object: %v; want cairn.ErrExists with foreign in the message", what, err)
	}
}

func (c *poolCase) testCreateIsIdempotent() {
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	before := c.observePool()
	c.mustCreate("r1", 1, gib)
	c.expectPoolUnchanged(before)
	c.restartPool(runStepWithoutFaults)
	c.mustCreate("r1", 1, gib)
	c.expectPoolUnchanged(before)
}

func (c *poolCase) testCreateRejectsDifferentSpec() {
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	before := c.observePool()
	_, err := c.p.Create(c.ctx, c.createSpec("r1", 1, 2*gib))
	c.expectErrorIs("Create with another size", err, cairn.ErrExists)
	c.expectPoolUnchanged(before)
}

func (c *poolCase) testDeleteIsIdempotent() {
	c.must(c.p.Delete(c.ctx, "r1", 1))
	c.mustCreate("r10", 1, gib) // "r10" has "r1" as a prefix and must survive the deletion of r1.
	c.runActions(writeTestDataAction("r10", "ten"))
	before := c.observePool()
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	for range 2 {
		c.must(c.p.Delete(c.ctx, "r1", 1))
		c.expectReplicaAbsent("r1")
		c.expectPoolUnchanged(before)
	}
}

func (c *poolCase) testDeleteRejectsReplicaInUse() {
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"), snapshotAction("r1", 1, "s1"))
	before := c.observePool()
	c.expectErrorIs("Delete with a snapshot", c.p.Delete(c.ctx, "r1", 1), cairn.ErrInUse)
	c.expectPoolUnchanged(before)
	c.runActions(deleteSnapshotAction("r1", 1, "s1"), deleteReplicaAction("r1", 1))
	c.expectReplicaAbsent("r1")
}

func (c *poolCase) testBrokenPoolNeverReportsNotFound() {
	c.mustCreate("r1", 1, gib)
	c.expectReplicaAbsent("r2")
	before := c.observePool()
	repair, err := c.s.Break()
	c.must(err)
	for _, id := range []cairn.ReplicaID{"r1", "r2"} {
		_, err := c.p.Stat(c.ctx, id)
		c.expectErrorOtherThanNotFound("Stat of "+string(id), err)
		c.expectErrorOtherThanNotFound("Delete of "+string(id), c.p.Delete(c.ctx, id, 1))
	}
	_, err = c.p.List(c.ctx)
	c.expectErrorOtherThanNotFound("List", err)
	_, err = c.p.Create(c.ctx, c.createSpec("r3", 1, gib))
	c.expectErrorOtherThanNotFound("Create", err)
	c.must(repair())
	c.expectPoolUnchanged(before)
}

// expectErrorOtherThanNotFound fails the test if err is nil or claims that the object is absent.
func (c *poolCase) expectErrorOtherThanNotFound(what string, err error) {
	c.Helper()
	if err == nil || errors.Is(err, cairn.ErrNotFound) {
		c.Errorf("%s on an unavailable pool = %v, want an error other than cairn.ErrNotFound", what, err)
	}
}

func (c *poolCase) testCrashedCreateIsNeverHalfReady() {
	for at := 1; ; at++ {
		id := cairn.ReplicaID(fmt.Sprintf("r%d", at))
		crash := &crasher{}
		c.restartPool(crash.runStepOrCrash)
		crash.mu.Lock()
		crash.at = len(crash.names) + at
		crash.mu.Unlock()
		_, err := c.p.Create(c.ctx, c.createSpec(id, 1, gib))
		c.restartPool(runStepWithoutFaults)
		if err == nil {
			return
		}
		object := c.observePool().findObject(id) // observePool also verifies that every ready object can be read.
		if object.Ready != (object.Root != "") {
			c.Errorf("crash before step %d of Create: ready is %t and root %q", at, object.Ready, object.Root)
		}
		c.runActions(createReplicaAction(id, 1, gib), writeTestDataAction(id, "one"))
	}
}

func (c *poolCase) testStateSurvivesRestart() {
	c.mustCreate("r1", 3, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	for _, action := range []Action{snapshotAction("r1", 4, "s1"), revertAction("r1", 5, "s1"), cloneAction("r2", 2, "r1", "s1"), resizeAction("r1", 6, 2*gib)} {
		if action.canRunOn(c.p) {
			c.runActions(action)
		}
	}
	before := c.observePool()
	c.restartPool(runStepWithoutFaults)
	c.expectPoolUnchanged(before)
}

func (c *poolCase) testCancelledCallChangesNothing() {
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	before := c.observePool()
	cancelled, cancel := context.WithCancel(c.ctx)
	cancel()
	_, err := c.p.Create(cancelled, c.createSpec("r2", 1, gib))
	c.expectCancellationError("Create", err)
	c.expectCancellationError("Delete", c.p.Delete(cancelled, "r1", 1))
	if s, ok := c.p.(drivers.Snapshotter); ok {
		_, err := s.CreateSnapshot(cancelled, "r1", 1, "s1")
		c.expectCancellationError("CreateSnapshot", err)
	}
	c.expectPoolUnchanged(before)
}

func (c *poolCase) expectCancellationError(what string, err error) {
	c.Helper()
	if err == nil || errors.Is(err, cairn.ErrNotFound) {
		c.Errorf("%s with a cancelled context: %v; want an error", what, err)
	}
}

func (c *poolCase) testHungCallReturnsOnCancel() {
	hung, resume := make(chan string), make(chan struct{})
	var once sync.Once
	var hang bool
	c.restartPool(func(name string, do func() error) error {
		if hang {
			once.Do(func() { hung <- name; <-resume })
		}
		return do()
	})
	c.mustCreate("r1", 1, gib)
	hang = true
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	returned := make(chan error, 1)
	go func() {
		_, err := c.p.Create(ctx, c.createSpec("r2", 1, gib))
		returned <- err
	}()
	step := <-hung
	cancel()
	select {
	case err := <-returned:
		c.expectCancellationError("Create", err)
		close(returned)
	case <-time.After(cancelTimeout):
		c.Errorf("Create did not return after cancellation while step %q hung", step)
	}
	c.mustStat("r1") // Calls on other replicas must work while Create hangs.
	// The hung step may still create r2, so Stat must wait or report r2 as incomplete.
	brief, stop := context.WithTimeout(c.ctx, 100*time.Millisecond)
	defer stop()
	if _, err := c.p.Stat(brief, "r2"); errors.Is(err, cairn.ErrNotFound) {
		c.Errorf("Stat while step %q of a cancelled Create hung: %v; want no proof of absence", step, err)
	}
	close(resume)
	<-returned // Wait for Create, which would conflict with the next call.
	c.runActions(createReplicaAction("r2", 1, gib), writeTestDataAction("r2", "one"))
	if seen := c.observePool(); len(seen.Debris) > 0 {
		c.Errorf("the interrupted call left %v", seen.Debris)
	}
}

func (c *poolCase) testLowerEpochIsRejected() {
	c.mustCreate("r1", 3, gib)
	c.mustCreate("r1", 5, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	if slices.Contains(drivers.CapabilitiesOf(c.p), cairn.CapSnapshot) {
		c.runActions(snapshotAction("r1", 5, "s1"))
	}
	before := c.observePool()
	for range 2 {
		for _, call := range c.actionsThatTakeEpoch("r1", 4) {
			c.expectErrorIs(call.Name+" with a lower epoch", call.Do(c.ctx, c.p, c.s, c.h.Data), cairn.ErrStale)
		}
		c.restartPool(runStepWithoutFaults)
		c.expectPoolUnchanged(before)
	}
}

func (c *poolCase) testEveryCallRaisesEpoch() {
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	// Skip the last call, Delete, which leaves no epoch to check.
	for i := range len(c.actionsThatTakeEpoch("r1", 0)) - 1 {
		epoch := uint64(i + 2)
		call := c.actionsThatTakeEpoch("r1", epoch)[i]
		c.runActions(call)
		c.restartPool(runStepWithoutFaults)
		if got := c.mustStat("r1").Epoch; got != epoch {
			c.Errorf("epoch after %s with epoch %d and a restart: %d", call.Name, epoch, got)
		}
	}
}

// actionsThatTakeEpoch returns one action for each supported call that takes an epoch, for a
// replica of 1 GiB. Each call's preconditions are met by the earlier ones, and Delete comes last.
// Unlike other actions, these do not check the current state first.
func (c *poolCase) actionsThatTakeEpoch(id cairn.ReplicaID, epoch uint64) []Action {
	all := []Action{
		{Name: "Create", Do: func(ctx context.Context, p drivers.Pool, _ Storage, d Data) error {
			_, err := p.Create(ctx, newCreateSpec(d, id, epoch, gib))
			return err
		}},
		{Name: "Resize", Needs: cairn.CapResize, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			return p.(drivers.Resizer).Resize(ctx, id, epoch, gib)
		}},
		{Name: "Seal", Offered: canSetReadOnly, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			return p.(drivers.Sealer).Seal(ctx, id, epoch)
		}},
		{Name: "Unseal", Offered: canSetReadOnly, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			return p.(drivers.Sealer).Unseal(ctx, id, epoch)
		}},
		{Name: "CreateSnapshot", Needs: cairn.CapSnapshot, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			_, err := p.(drivers.Snapshotter).CreateSnapshot(ctx, id, epoch, "s1")
			return err
		}},
		{Name: "CreateGroupSnapshot", Offered: isGroupSnapshotter, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			return p.(drivers.GroupSnapshotter).CreateGroupSnapshot(ctx, []drivers.SnapshotRequest{{Replica: id, Epoch: epoch, Snapshot: "s1"}})
		}},
		{Name: "Abandon", Offered: isReceiver, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			return p.(drivers.Receiver).Abandon(ctx, id, epoch)
		}},
		{Name: "Revert", Needs: cairn.CapRevert, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			return p.(drivers.Reverter).Revert(ctx, id, epoch, "s1")
		}},
		{Name: "DeleteSnapshot", Needs: cairn.CapSnapshot, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			return p.(drivers.Snapshotter).DeleteSnapshot(ctx, id, epoch, "s1")
		}},
		{Name: "Delete", Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			return p.Delete(ctx, id, epoch)
		}},
	}
	return slices.DeleteFunc(all, func(a Action) bool { return !a.canRunOn(c.p) })
}

func (c *poolCase) testConcurrentCalls() {
	var workers sync.WaitGroup
	count := 8
	if c.h.Patience > 0 { // Use half as many goroutines on slow machines; their calls still overlap.
		count = 4
	}
	for n := range count {
		id := cairn.ReplicaID(fmt.Sprintf("r%d", n))
		actions := []Action{createReplicaAction(id, 1, gib), writeTestDataAction(id, "one"), snapshotAction(id, 2, "s1-"+cairn.SnapshotID(id)), resizeAction(id, 3, 2*gib)}
		if n%2 == 0 {
			actions = append(actions, deleteSnapshotAction(id, 4, "s1-"+cairn.SnapshotID(id)), deleteReplicaAction(id, 5))
		}
		workers.Go(func() {
			for _, action := range actions {
				if !action.canRunOn(c.p) {
					continue
				}
				if err := action.Do(c.ctx, c.p, c.s, c.h.Data); err != nil {
					c.Errorf("%s: %v", action.Name, err)
				}
				if _, err := c.p.List(c.ctx); err != nil {
					c.Errorf("List concurrent with %s: %v", action.Name, err)
				}
			}
		})
	}
	workers.Wait()
	if seen := c.observePool(); len(seen.Objects) != count/2 || len(seen.Debris) > 0 {
		c.Errorf("want %d replicas and no debris:\n%s", count/2, seen)
	}
}

func (c *poolCase) testRejectsInvalidInput() {
	for _, id := range []cairn.ReplicaID{"", ".", "..", "a/b", "../escape", "a\nb", "a\x00b", cairn.ReplicaID(strings.Repeat("x", 10_000))} {
		_, err := c.p.Create(c.ctx, c.createSpec(id, 1, gib))
		c.expectErrorIs(fmt.Sprintf("Create with ID %.20q", id), err, cairn.ErrInvalid)
		c.expectErrorIs(fmt.Sprintf("Delete with ID %.20q", id), c.p.Delete(c.ctx, id, 1), cairn.ErrInvalid)
	}
	for _, size := range []int64{0, -1, 5 << 60} {
		_, err := c.p.Create(c.ctx, c.createSpec("r1", 1, size))
		c.expectErrorIs(fmt.Sprintf("Create with size %d", size), err, cairn.ErrInvalid)
	}
	if seen := c.observePool(); seen.String() != "" {
		c.Errorf("rejected calls left objects behind:\n%s", seen)
	}
}

func (c *poolCase) testInfoIsPlausible() {
	info, err := c.p.Info(c.ctx)
	c.must(err)
	if info.Total <= 0 || info.Free < 0 || info.Free > info.Total {
		c.Errorf("Info: %d of %d bytes free", info.Free, info.Total)
	}
	if info.Enforcement != drivers.EnforcedByExporter && info.Enforcement != drivers.EnforcedByFileSystem {
		c.Errorf("Info: enforcement %q", info.Enforcement)
	}
	if replicaFormat(c.h.Data) == cairn.FormatBlock && !info.Volumes {
		c.Error("Info().Volumes = false, want true")
	}
}
