package fsm

import (
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

var snapshotLockVerbs = map[string]func(*story, *args) Command{
	"lock": func(_ *story, a *args) Command {
		return &LockSnapshot{Snapshot: cairn.SnapshotID(a.positionalArg(0)), For: a.takeLock()}
	},
	"lock-group": func(_ *story, a *args) Command {
		return &LockSnapshot{GroupSnapshot: cairn.GroupSnapshotID(a.positionalArg(0)), For: a.takeLock()}
	},
	"max-lock": func(_ *story, a *args) Command { return &SetMaxLock{Max: a.takeLock()} },
}

func (a *args) takeLock() time.Duration { return time.Duration(a.takeInt("seconds")) * time.Second }

// TestRandomCommandsNeverBreakLocks mixes the commands of the other property tests with commands of
// every op, whose fields are random but name existing rows.
func TestRandomCommandsNeverBreakLocks(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		h := &history{T: t, a: newThreeNodeMachine(t), rng: rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "choices"), 0))}
		next := h.randomCommand
		if h.withProbability(40) {
			h.focus, next = "m1", h.randomMirrorCommand
			h.createMirroredVolume()
			mustApply(h, h.a, &CreateType{cairn.ShareType{Name: "async", Format: cairn.FormatBlock, Replication: cairn.ReplicationDR, Snapshots: true, Clone: true, Revert: true}})
		}
		h.createLockedSnapshots()
		now := int64(time.Hour)
		for h.n = 1; h.n <= 300; h.n++ {
			before, c := h.a.View(), next()
			switch n := h.rng.IntN(100); {
			case n < 30:
				c = h.randomCommandOfAnyOp()
			case n < 40:
				c = h.randomLockCommand()
			case n < 50:
				c = h.randomRemoval()
			case n < 62:
				c = h.randomReportOfProgressOrLoss()
			}
			meta := Meta{At: now}
			if now += second; h.withProbability(3) { // The proposer's clock is wrong.
				meta.At += int64(48 * time.Hour)
			}
			if NeedsTaskID(c) {
				meta.Task = cairn.TaskID(h.uniqueID("request-"))
			}
			result := tryApply(t, h.a, meta, c)
			if result.Err == nil {
				t.Logf("%d %T %+v", h.n, c, c)
			}
			checkFactsAreNotRejectedByLocks(t, c, result)
			for snap := range before.Snapshots("") {
				if snap.IsLocked() && snap.Status == cairn.StatusAvailable {
					checkLockHolds(t, before, h.a.View(), snap, meta, c)
				}
			}
		}
		checkUsageMatchesRecount(t, h.a.View())
		if v := h.a.View(); v.Digest() != cloneViaSnapshot(t, h.a).View().Digest() || !slices.Equal(ledgerSums(v.ledger), ledgerSums(v.deriveLedger())) {
			t.Fatal("the ledger differs from the rows")
		}
	})
}

func ledgerSums(l ledger) (sums []charge) {
	l.sums.Ascend(func(c charge) bool { sums = append(sums, c); return true })
	return sums
}

const unlockedClone = "e2"

// createLockedSnapshots gives each share an unlocked snapshot to revert to, and a newer locked one.
func (h *history) createLockedSnapshots() {
	single := newCreateShareCommand("s2", 1<<30)
	single.Replicas[0].Pool = cairn.PoolID(h.pickOne("n1/slow", "n2/fast", "n3/slow"))
	mustApply(h, h.a, single)
	reportReplicas(h, h.a, 2)
	if h.withProbability(50) {
		h.createEncryptedVolumeAndClone()
	}
	if h.withProbability(70) { // Members of a group cannot be deleted.
		for s := range h.a.View().Members("g1") {
			mustApply(h, h.a, &UpdateGroup{ID: "g1", Remove: []cairn.ShareID{s.ID}})
		}
	}
	for s := range h.a.View().Shares("") {
		if s.ID == unlockedClone {
			continue
		}
		for _, lock := range []time.Duration{0, time.Hour} {
			name := string(s.ID) + "-" + lock.String()
			tryApply(h, h.a, Meta{At: int64(time.Hour)}, &CreateSnapshot{cairn.Snapshot{ID: cairn.SnapshotID(name), Share: s.ID, Name: name, LockedFor: lock}})
			reportReplicas(h, h.a, 1)
		}
	}
	if !h.a.View().HasLocks() {
		h.Fatal("no snapshot is locked")
	}
}

// createEncryptedVolumeAndClone creates two volumes with one key. The clone gets no locks at
// first, so that it can be deleted.
func (h *history) createEncryptedVolumeAndClone() {
	mustApply(h, h.a, &SetWrappingKey{Next: testWrappingKey})
	specs := map[string]string{cairn.SpecEncrypted: "true", cairn.SpecMinCopies: "1"}
	mustApply(h, h.a, &CreateType{cairn.ShareType{
		Name: "secret", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Snapshots: true, Clone: true, Revert: true, Specs: specs,
	}})
	create := func(name string, source cairn.SnapshotID) {
		c := newCreateShareCommand(name, 1<<30)
		c.Share.Type, c.Share.Format, c.Share.Protocol, c.Share.Source = "secret", cairn.FormatBlock, cairn.ProtocolNBD, source
		c.Replicas[0].Pool, c.Key = "n1/fast", &cairn.VolumeKey{ID: "k", WrappedBy: testWrappingKey, Wrapped: []byte("k")}
		mustApply(h, h.a, c)
		reportReplicas(h, h.a, 1)
		admitMirrors(h, h.a)
		reportReplicas(h, h.a, 1)
	}
	create("e1", "")
	mustApply(h, h.a, &CreateSnapshot{cairn.Snapshot{ID: "origin", Share: "e1", Name: "origin"}})
	reportReplicas(h, h.a, 1)
	create(unlockedClone, "origin")
}

func (h *history) randomLockCommand() Command {
	lock := time.Duration(1+h.rng.IntN(200)) * time.Second
	switch h.rng.IntN(6) {
	case 0:
		return &RecordClock{}
	case 1:
		return &SetMaxLock{Max: lock}
	case 2:
		return &SetSchedule{Share: h.randomShare(), Schedule: cairn.Schedule{When: "1h", Keep: "1", Lock: lock}}
	case 3:
		return &LockSnapshot{GroupSnapshot: cairn.GroupSnapshotID(h.pickOne("c1", "c2")), For: lock}
	}
	return &LockSnapshot{Snapshot: cairn.SnapshotID(h.randomKey(h.a.View().snapshots.raw)), For: lock}
}

// randomRemoval makes the commands that destroy data more frequent.
func (h *history) randomRemoval() Command {
	switch h.rng.IntN(8) {
	case 0:
		return &DeleteShare{ID: unlockedClone, Snapshots: true}
	case 1:
		return &RetypeShare{Share: h.focus, Type: "async"} // The mirrors become standbys, and discard their data.
	}
	return h.randomCommandOf([]Op{
		OpDeleteSnapshot, OpDeleteShare, OpDeleteShare, OpRestoreShare, OpRemoveReplica, OpRemoveReplica, OpRemoveNode, OpRevertShare, OpRetypeShare, OpDeleteGroup,
	})
}

// randomReportOfProgressOrLoss lets deletions finish, and leaves some snapshots with one copy.
func (h *history) randomReportOfProgressOrLoss() Command {
	v := h.a.View()
	r := v.Replica(cairn.ReplicaID(h.randomKey(v.replicas.raw)))
	if r == nil {
		return &RecordClock{}
	}
	report := newReportOfDesiredState(v, r)
	if len(report.Snapshots) == 0 && h.withProbability(30) {
		for i := range v.InstancesOn(r.ID) {
			report.Snapshots = append(report.Snapshots, SnapshotHave{Snapshot: i.Snapshot, Have: cairn.Absent})
		}
	}
	return report
}

func (h *history) randomCommandOfAnyOp() Command {
	return h.randomCommandOf(slices.Sorted(maps.Keys(ops)))
}

func (h *history) randomCommandOf(all []Op) Command {
	c := ops[all[h.rng.IntN(len(all))]]()
	h.fillRandomly(reflect.ValueOf(c).Elem(), "")
	return c
}

func (h *history) randomKey(t *rawTable) string {
	return h.pickOne(append(slices.Collect(t.scanKeys()), h.uniqueID("new-"))...)
}

func (h *history) fillRandomly(v reflect.Value, field string) {
	view := h.a.View()
	tables := map[reflect.Type]*rawTable{
		reflect.TypeFor[cairn.ShareID](): view.shares.raw, reflect.TypeFor[cairn.SnapshotID](): view.snapshots.raw,
		reflect.TypeFor[cairn.ReplicaID](): view.replicas.raw, reflect.TypeFor[cairn.NodeID](): view.nodes.raw,
		reflect.TypeFor[cairn.PoolID](): view.pools.raw, reflect.TypeFor[cairn.GroupID](): view.groups.raw,
		reflect.TypeFor[cairn.GroupSnapshotID](): view.groupSnapshots.raw, reflect.TypeFor[cairn.ProjectID](): view.usage.raw,
		reflect.TypeFor[cairn.TaskID](): view.running.raw,
	}
	switch {
	case tables[v.Type()] != nil:
		v.SetString(h.randomKey(tables[v.Type()]))
	case v.Kind() == reflect.String && (field == "Type" || field == "Name"):
		v.SetString(h.randomKey(view.types.raw))
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			h.fillRandomly(v.Field(i), v.Type().Field(i).Name)
		}
	case h.withProbability(50): // Most other fields are optional.
	case v.Kind() == reflect.String:
		v.SetString(h.uniqueID("x"))
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(h.rng.Int64N(3) << (30 * h.rng.IntN(2)))
	case v.CanUint():
		v.SetUint(h.rng.Uint64N(3))
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		h.fillRandomly(v.Elem(), field)
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		h.fillRandomly(v.Index(0), field)
	}
}

// checkFactsAreNotRejectedByLocks verifies that a lock never keeps the cluster from recording what
// has happened, or from failing over.
func checkFactsAreNotRejectedByLocks(t rapid.TB, c Command, result Result) {
	facts := []Op{OpReportReplica, OpSetNodeState, OpRegisterNode, OpRegisterPools, OpReportPoolSearch, OpFailoverShares, OpGiveWay, OpPutAside,
		OpMarkCorrupt, OpChangeMirrors, OpClaimMirrors, OpRecordClock, OpEndAttempt, OpExpireLease, OpRestoreState, OpRecoverQuorum}
	for _, err := range append(result.Each, result.Err) {
		if cause, _ := cairn.CauseOf(err); (cause == cairn.CauseLocked || cause == cairn.CauseLastLockedCopy) && slices.Contains(facts, c.opCode()) {
			t.Fatalf("%T %+v: %v", c, c, err)
		}
	}
}

// retainedCopies returns the replicas that have the snapshot, and are not told to delete it.
func retainedCopies(v *View, id cairn.SnapshotID) (copies []*cairn.Replica) {
	for i := range v.InstancesOf(id) {
		r := v.Replica(i.Replica)
		isMissing := r.Have.Presence != cairn.Present && r.Have.Fault.Code == cairn.FaultMissing
		if i.Have == cairn.Present && i.Want == cairn.Present && r.Want.Presence == cairn.Present && !r.Want.Discard && !isMissing {
			copies = append(copies, r)
		}
	}
	return copies
}

// checkLockHolds verifies that a command has neither shortened the lock nor discarded the last copy.
func checkLockHolds(t rapid.TB, before, after *View, old *cairn.Snapshot, meta Meta, c Command) {
	copies := slices.DeleteFunc(retainedCopies(before, old.ID), func(r *cairn.Replica) bool {
		report, isReport := c.(*ReportReplica)
		isLostByNode := isReport && report.Replica == r.ID && (report.Have.Presence != cairn.Present ||
			slices.ContainsFunc(report.Snapshots, func(s SnapshotHave) bool { return s.Snapshot == old.ID && s.Have != cairn.Present }))
		share := after.Share(old.Share)
		hasRecovered := before.Share(old.Share).Restored != 0 && share != nil && share.Restored == 0
		// A replica without a row is an orphan, which no node deletes.
		return isLostByNode || (before.Node(r.Node).Lost || hasRecovered) && after.Replica(r.ID) == nil
	})
	// These need root on a node.
	if len(copies) == 0 || slices.Contains([]Op{OpRestoreState, OpRebuildCluster, OpRecoverQuorum}, c.opCode()) {
		return
	}
	now := after.Snapshot(old.ID)
	if now == nil || now.Status != cairn.StatusAvailable || len(retainedCopies(after, old.ID)) == 0 {
		t.Fatalf("%T %+v has discarded the locked snapshot %s", c, c, old.ID)
	}
	if share := after.Share(now.Share); share.Status != cairn.StatusAvailable || share.Project != old.Project || after.OfferedType(share.Type) == nil {
		t.Fatalf("%T %+v has put the locked snapshot %s out of reach", c, c, old.ID)
	}
	if now.Key != old.Key || now.Key != "" && after.VolumeKey(now.Key) == nil {
		t.Fatalf("%T %+v has dropped the key of the locked snapshot %s", c, c, old.ID)
	}
	end := old.LockedUntil
	if c.opCode() == OpRecordClock {
		if before.Clock().IsJump(meta.At) {
			end += meta.At - before.Clock().At
		}
		if end <= meta.At {
			end = 0
		}
	}
	if now.LockedUntil < end || now.LockedUntil > end && c.opCode() != OpLockSnapshot {
		t.Fatalf("%T %+v has moved the end of the lock of %s from %d to %d", c, c, old.ID, old.LockedUntil, now.LockedUntil)
	}
}
