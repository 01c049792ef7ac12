package drivertest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func canListUnmanaged(p drivers.Pool) bool   { _, ok := p.(drivers.Surveyor); return ok }
func isGroupSnapshotter(p drivers.Pool) bool { _, ok := p.(drivers.GroupSnapshotter); return ok }
func canSetReadOnly(p drivers.Pool) bool     { _, ok := p.(drivers.Sealer); return ok }
func canRecordRole(p drivers.Pool) bool {
	_, ok := p.(drivers.RoleRecorder)
	return ok && isReceiver(p)
}
func canSendAndReceive(p drivers.Pool) bool { _, ok := p.(drivers.Sender); return ok && isReceiver(p) }
func isReceiver(p drivers.Pool) bool        { _, ok := p.(drivers.Receiver); return ok }

func canSendAcrossDrivers(p drivers.Pool) bool { _, ok := p.(drivers.Exchanger); return ok }

func makeReadOnlyAction(id cairn.ReplicaID, epoch uint64) Action {
	return Action{Name: "seal " + string(id), Offered: canSetReadOnly, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
		return p.(drivers.Sealer).Seal(ctx, id, epoch)
	}}
}

func makeWritableAction(id cairn.ReplicaID, epoch uint64) Action {
	return Action{Name: "unseal " + string(id), Offered: canSetReadOnly, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
		return p.(drivers.Sealer).Unseal(ctx, id, epoch)
	}}
}

func groupSnapshotAction(members ...drivers.SnapshotRequest) Action {
	return Action{Name: fmt.Sprint("group snapshot ", members), Offered: isGroupSnapshotter, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
		return p.(drivers.GroupSnapshotter).CreateGroupSnapshot(ctx, members)
	}}
}

// transferSnapshotAction returns an action that replicates a snapshot and makes the destination's
// live data equal to it. The action resumes an interrupted transfer.
func transferSnapshotAction(from, to cairn.ReplicaID, epoch uint64, snap, base cairn.SnapshotID) Action {
	return sendAndReceiveAction(from, to, epoch, drivers.SendSpec{Snapshot: snap, Base: base}, canSendAndReceive)
}

// archiveTransferAction is like transferSnapshotAction, but uses the driver-independent archive
// format.
func archiveTransferAction(from, to cairn.ReplicaID, epoch uint64, snap, base cairn.SnapshotID) Action {
	return sendAndReceiveAction(from, to, epoch, drivers.SendSpec{Snapshot: snap, Base: base, Exchange: true}, canSendAcrossDrivers)
}

func sendAndReceiveAction(from, to cairn.ReplicaID, epoch uint64, sendSpec drivers.SendSpec, offered func(drivers.Pool) bool) Action {
	snap, name := sendSpec.Snapshot, fmt.Sprintf("send %s@%s to %s", from, sendSpec.Snapshot, to)
	return Action{Name: name, Offered: offered, RevertsIfNeeded: true, Do: func(ctx context.Context, p drivers.Pool, _ Storage, d Data) error {
		token, partial, err := p.(drivers.Receiver).Partial(ctx, to)
		if err != nil {
			return err
		}
		if token != "" && partial != snap {
			return fmt.Errorf("the interrupted receive is for snapshot %s, not %s", partial, snap)
		}
		request := sendSpec // Copy the spec, because the action may run in several goroutines.
		request.Resume = token
		stream, err := sendToBuffer(ctx, p, from, request)
		if err != nil {
			return err
		}
		into := newReceiveSpec(d, to, epoch, snap, sendSpec.Base)
		into.Exchange = sendSpec.Exchange
		if err := p.(drivers.Receiver).Receive(ctx, into, bytes.NewReader(stream)); err != nil {
			return err
		}
		if changed, err := p.(drivers.Sender).Changed(ctx, to, snap); err != nil || changed == 0 {
			return err
		}
		return p.(drivers.Reverter).Revert(ctx, to, epoch, snap)
	}}
}

// interruptedTransferAction returns an action that receives only the first half of a stream.
func interruptedTransferAction(from, to cairn.ReplicaID, epoch uint64, snap, base cairn.SnapshotID) Action {
	name := fmt.Sprintf("begin to send %s@%s to %s", from, snap, to)
	return Action{Name: name, Offered: canSendAndReceive, Do: func(ctx context.Context, p drivers.Pool, _ Storage, d Data) error {
		stream, err := sendToBuffer(ctx, p, from, drivers.SendSpec{Snapshot: snap, Base: base})
		if err != nil {
			return err
		}
		half := io.MultiReader(bytes.NewReader(stream[:len(stream)/2]), failingReader{})
		if err := p.(drivers.Receiver).Receive(ctx, newReceiveSpec(d, to, epoch, snap, base), half); err == nil {
			return errors.New("receive of half a stream succeeded")
		}
		return nil
	}}
}

func abandonReceiveAction(id cairn.ReplicaID, epoch uint64) Action {
	return Action{Name: "abandon " + string(id), Offered: isReceiver, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
		return p.(drivers.Receiver).Abandon(ctx, id, epoch)
	}}
}

func sendToBuffer(ctx context.Context, p drivers.Pool, id cairn.ReplicaID, spec drivers.SendSpec) ([]byte, error) {
	var stream bytes.Buffer
	spec.Version = drivers.StreamVersion(p)
	if other, ok := p.(drivers.Exchanger); ok && spec.Exchange {
		spec.Version = other.ExchangeVersion()
	}
	err := p.(drivers.Sender).Send(ctx, id, spec, &stream)
	return stream.Bytes(), err
}

func newReceiveSpec(d Data, id cairn.ReplicaID, epoch uint64, snap, base cairn.SnapshotID) drivers.ReceiveSpec {
	return drivers.ReceiveSpec{CreateSpec: newCreateSpec(d, id, epoch, gib), Snapshot: snap, Base: base}
}

var errConnectionLost = errors.New("connection lost")

type failingReader struct{}

func (failingReader) Read([]byte) (int, error) { return 0, errConnectionLost }

func (c *poolCase) testGroupSnapshotIsAtomic() {
	grouper := c.p.(drivers.GroupSnapshotter)
	members := []drivers.SnapshotRequest{{Replica: "r2", Epoch: 1, Snapshot: "g2"}, {Replica: "r1", Epoch: 1, Snapshot: "g1"}}
	c.runActions(createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"))
	before := c.observePool()
	c.expectErrorIs("CreateGroupSnapshot with a replica that is absent", grouper.CreateGroupSnapshot(c.ctx, members), cairn.ErrNotFound)
	c.expectPoolUnchanged(before)
	c.runActions(createReplicaAction("r2", 3, gib), writeTestDataAction("r2", "two"))
	before = c.observePool()
	c.expectErrorIs("CreateGroupSnapshot with a lower epoch", grouper.CreateGroupSnapshot(c.ctx, members), cairn.ErrStale)
	c.expectPoolUnchanged(before)
	members[0].Epoch = 4
	c.must(grouper.CreateGroupSnapshot(c.ctx, members))
	after := c.observePool()
	if after.Prints["r1@g1"] != before.Prints["r1"] || after.Prints["r2@g2"] != before.Prints["r2"] || c.mustStat("r2").Epoch != 4 {
		c.Errorf("after CreateGroupSnapshot:\n%s", after)
	}
	c.runActions(writeTestDataAction("r1", "three"))
	before = c.observePool()
	c.must(grouper.CreateGroupSnapshot(c.ctx, members))
	c.expectPoolUnchanged(before)
	c.runActions(snapshotAction("r1", 1, "h1"))
	before = c.observePool()
	members[0].Snapshot, members[1].Snapshot = "h2", "h1"
	c.expectErrorIs("CreateGroupSnapshot when one of the snapshots exists", grouper.CreateGroupSnapshot(c.ctx, members), cairn.ErrExists)
	c.expectPoolUnchanged(before)
}

func (c *poolCase) testActiveRoleLastsOneEpoch() {
	expect := func(after string, want bool) {
		c.restartPool(runStepWithoutFaults)
		if got := c.mustStat("r1").WasActive; got != want {
			c.Errorf("WasActive after %s = %t", after, got)
		}
	}
	c.mustCreate("r1", 1, gib)
	for _, snap := range []cairn.SnapshotID{"s1", "s2"} {
		_, err := c.p.(drivers.Snapshotter).CreateSnapshot(c.ctx, "r1", 1, snap)
		c.must(err)
	}
	expect("Create", false)
	c.must(c.p.(drivers.RoleRecorder).RecordActive(c.ctx, "r1", 1))
	expect("RecordActive", true)
	c.must(c.p.(drivers.Reverter).Revert(c.ctx, "r1", 1, "s1"))
	expect("Revert", true)
	c.must(c.p.(drivers.Receiver).Abandon(c.ctx, "r1", 2))
	c.expectErrorIs("RecordActive in an old epoch", c.p.(drivers.RoleRecorder).RecordActive(c.ctx, "r1", 1), cairn.ErrStale)
	expect("a new epoch", false)
}

func (c *poolCase) testSealBlocksWritesUntilUnseal() {
	c.must(c.p.(drivers.Sealer).Seal(c.ctx, "r1", 1)) // Sealing an absent replica succeeds.
	c.expectReplicaAbsent("r1")
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	if c.mustStat("r1").Sealed {
		c.Error("a new replica is sealed")
	}
	sum := c.observePool().Prints["r1"]
	for range 2 {
		c.runActions(makeReadOnlyAction("r1", 2))
		c.restartPool(runStepWithoutFaults)
		object := c.mustStat("r1")
		if !object.Sealed || !object.Ready || object.Epoch != 2 {
			c.Errorf("after Seal: %+v", object)
		}
		if err := c.h.Data.Fill(object.Root, "two"); err == nil && !c.h.Pretends {
			c.Error("a sealed replica was written to")
		}
		if c.h.Pretends {
			c.runActions(writeTestDataAction("r1", "one"))
		}
		if got := c.observePool().Prints["r1"]; got != sum {
			c.Errorf("the sealed data has changed:\n%s", got)
		}
	}
	c.runActions(makeWritableAction("r1", 3), writeTestDataAction("r1", "three"))
	if object := c.mustStat("r1"); object.Sealed || object.Epoch != 3 {
		c.Errorf("after Unseal: %+v", object)
	}
}

// setUpReplicationSource creates r1 with snapshots s1 and s2 of different contents. If copied is
// set, it also replicates s1 to r2.
func (c *poolCase) setUpReplicationSource(copied bool) {
	c.Helper()
	c.runActions(createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), snapshotAction("r1", 1, "s1"), writeTestDataAction("r1", "two"), snapshotAction("r1", 1, "s2"), writeTestDataAction("r1", "three"))
	if copied {
		c.runActions(transferSnapshotAction("r1", "r2", 1, "s1", ""))
	}
}

func (c *poolCase) testSendAndReceive() {
	c.setUpReplicationSource(false)
	before := c.observePool()
	for i, snap := range []cairn.SnapshotID{"s1", "s2"} {
		base := []cairn.SnapshotID{"", "s1"}[i]
		size, err := c.p.(drivers.Sender).SendSize(c.ctx, "r1", drivers.SendSpec{Snapshot: snap, Base: base})
		if err != nil || size <= 0 {
			c.Errorf("SendSize of %s from %q: %d, %v", snap, base, size, err)
		}
		c.runActions(transferSnapshotAction("r1", "r2", uint64(i+2), snap, base))
		after, object := c.observePool(), c.mustStat("r2")
		want := before.Prints["r1@"+string(snap)]
		if after.Prints["r2@"+string(snap)] != want || after.Prints["r2"] != want {
			c.Errorf("after a transfer of %s:\n%s\nwant %s in r2 and its snapshot", snap, after, shortHash(want))
		}
		if !object.Ready || object.Size != gib || object.Epoch != uint64(i+2) || canSetReadOnly(c.p) && !object.Sealed {
			c.Errorf("received replica = %+v, want it ready and sealed with epoch %d", object, i+2)
		}
		for name, sum := range before.Prints {
			if after.Prints[name] != sum {
				c.Errorf("sending has changed %s", name)
			}
		}
	}
	if list := c.mustStat("r2").Snapshots; len(list) != 2 || list[0].Order >= list[1].Order {
		c.Errorf("received snapshots: %+v; want s1 before s2", list)
	}
	c.restartPool(runStepWithoutFaults)
	if got := c.observePool(); len(got.Debris) > 0 {
		c.Errorf("transfers left %v", got.Debris)
	}
}

func (c *poolCase) testSendFromMissingBase() {
	c.setUpReplicationSource(true)
	_, err := sendToBuffer(c.ctx, c.p, "r1", drivers.SendSpec{Snapshot: "nothing"})
	c.expectErrorIs("Send of an absent object", err, cairn.ErrNotFound)
	_, err = sendToBuffer(c.ctx, c.p, "r9", drivers.SendSpec{Snapshot: "s1"})
	c.expectErrorIs("Send of a replica that is absent", err, cairn.ErrNotFound)
	stream, err := sendToBuffer(c.ctx, c.p, "r1", drivers.SendSpec{Snapshot: "s2", Base: "nothing"})
	c.expectErrorIs("Send from a base that never existed", err, cairn.ErrNotFound)
	if len(stream) > 0 {
		c.Errorf("Send wrote %d bytes before it reported the missing base", len(stream))
	}
	c.runActions(deleteSnapshotAction("r1", 1, "s1"))
	stream, err = sendToBuffer(c.ctx, c.p, "r1", drivers.SendSpec{Snapshot: "s2", Base: "s1"})
	if errors.Is(err, cairn.ErrNotFound) && len(stream) == 0 {
		return // The sender did not retain enough of the deleted base, which is allowed.
	}
	c.must(err)
	c.must(c.p.(drivers.Receiver).Receive(c.ctx, newReceiveSpec(c.h.Data, "r2", 1, "s2", "s1"), bytes.NewReader(stream)))
	if seen := c.observePool(); seen.Prints["r2@s2"] != seen.Prints["r1@s2"] {
		c.Errorf("after a transfer from a deleted base:\n%s", seen)
	}
}

// blockingWriter closes started on the first write and blocks that write until resume is closed.
type blockingWriter struct{ started, resume chan struct{} }

func (w blockingWriter) Write(data []byte) (int, error) {
	select {
	case <-w.started:
	default:
		close(w.started)
		<-w.resume
	}
	return len(data), nil
}

func (c *poolCase) testSendPinsSnapshot() {
	c.setUpReplicationSource(false)
	w := blockingWriter{make(chan struct{}), make(chan struct{})}
	done := make(chan error, 1)
	go func() { done <- c.p.(drivers.Sender).Send(c.ctx, "r1", drivers.SendSpec{Snapshot: "s1"}, w) }()
	select {
	case <-w.started:
	case err := <-done:
		c.Fatalf("Send returned before its first write: %v", err)
	}
	c.expectErrorIs("DeleteSnapshot during a send", c.p.(drivers.Snapshotter).DeleteSnapshot(c.ctx, "r1", 1, "s1"), cairn.ErrInUse)
	c.runActions(snapshotAction("r1", 1, "s3")) // Other calls must work during a send.
	close(w.resume)
	c.must(<-done)
	c.runActions(deleteSnapshotAction("r1", 1, "s1"))
}

func (c *poolCase) testChangedDetectsWrites() {
	c.setUpReplicationSource(true)
	changed := func(id cairn.ReplicaID, since cairn.SnapshotID) int64 {
		c.Helper()
		n, err := c.p.(drivers.Sender).Changed(c.ctx, id, since)
		c.must(err)
		return n
	}
	if n := changed("r1", "s2"); n == 0 {
		c.Error("Changed is 0 after a write")
	}
	c.runActions(snapshotAction("r1", 1, "s3"))
	if n := changed("r1", "s3"); n != 0 {
		c.Errorf("Changed is %d right after a snapshot", n)
	}
	if n := changed("r1", "s1"); n == 0 {
		c.Error("Changed is 0 since an older snapshot")
	}
	_, err := c.p.(drivers.Sender).Changed(c.ctx, "r1", "nothing")
	c.expectErrorIs("Changed since an absent snapshot", err, cairn.ErrNotFound)
}

// forbiddenReader is an io.Reader that fails the test if it is read.
type forbiddenReader struct{ *poolCase }

func (u forbiddenReader) Read([]byte) (int, error) {
	u.Error("the stream was read although it was not needed")
	return 0, io.EOF
}

func (c *poolCase) testReceiveSkipsExistingSnapshot() {
	c.setUpReplicationSource(true)
	before := c.observePool()
	c.must(c.p.(drivers.Receiver).Receive(c.ctx, newReceiveSpec(c.h.Data, "r2", 1, "s1", ""), forbiddenReader{c}))
	c.expectPoolUnchanged(before)
	c.expectErrorIs("Receive with a lower epoch", c.p.(drivers.Receiver).Receive(c.ctx, newReceiveSpec(c.h.Data, "r2", 0, "s2", "s1"), forbiddenReader{c}), cairn.ErrStale)
	c.expectPoolUnchanged(before)
}

func (c *poolCase) testReceiveRejectsWrongBase() {
	c.setUpReplicationSource(true)
	if !canSendAndReceive(c.p) {
		return
	}
	stream, err := sendToBuffer(c.ctx, c.p, "r1", drivers.SendSpec{Snapshot: "s2", Base: "s1"})
	c.must(err)
	before := c.observePool()
	receive := func(id cairn.ReplicaID, snap, base cairn.SnapshotID, stream []byte) error {
		return c.p.(drivers.Receiver).Receive(c.ctx, newReceiveSpec(c.h.Data, id, 1, snap, base), bytes.NewReader(stream))
	}
	c.expectErrorIs("Receive with a missing base", receive("r2", "s2", "nothing", stream), cairn.ErrPrecondition)
	c.expectErrorIs("Receive on a replica that is absent", receive("r3", "s2", "s1", stream), cairn.ErrPrecondition)
	full, err := sendToBuffer(c.ctx, c.p, "r1", drivers.SendSpec{Snapshot: "s2"})
	c.must(err)
	c.expectErrorIs("Receive of a full stream into an existing replica", receive("r2", "s2", "", full), cairn.ErrExists)
	c.expectPoolUnchanged(before)
	for name, bad := range map[string][]byte{"nothing": nil, "noise": bytes.Repeat([]byte("noise "), 10_000)} {
		if err := receive("r3", "s2", "", bad); err == nil {
			c.Errorf("Receive of %s succeeded", name)
		}
		c.runActions(abandonReceiveAction("r3", 1))
		c.expectPoolUnchanged(before)
	}
}

func (c *poolCase) testReceiveKeepsDivergedData() {
	c.setUpReplicationSource(true)
	if canSetReadOnly(c.p) {
		c.runActions(makeWritableAction("r2", 1))
	}
	c.runActions(writeTestDataAction("r2", "diverged"))
	if canSetReadOnly(c.p) {
		c.runActions(makeReadOnlyAction("r2", 1))
	}
	sum := c.observePool().Prints["r2"]
	stream, err := sendToBuffer(c.ctx, c.p, "r1", drivers.SendSpec{Snapshot: "s2", Base: "s1"})
	c.must(err)
	err = c.p.(drivers.Receiver).Receive(c.ctx, newReceiveSpec(c.h.Data, "r2", 1, "s2", "s1"), bytes.NewReader(stream))
	seen := c.observePool()
	if seen.Prints["r2"] != sum {
		c.Errorf("a receive has overwritten diverged data: %v\n%s", err, seen)
	}
	if err != nil {
		c.expectErrorIs("Receive on a diverged replica", err, cairn.ErrPrecondition)
		c.runActions(abandonReceiveAction("r2", 1), revertAction("r2", 1, "s1"), transferSnapshotAction("r1", "r2", 1, "s2", "s1"))
	}
	if seen := c.observePool(); seen.Prints["r2@s2"] != seen.Prints["r1@s2"] {
		c.Errorf("a receive after a revert:\n%s", seen)
	}
}

// testReceivePreservesDivergedSnapshot simulates a former active replica whose data diverged during
// a failover. The replica saves that data in a snapshot, and then receives a stream from the new
// active replica. The saved snapshot must survive.
func (c *poolCase) testReceivePreservesDivergedSnapshot() {
	c.setUpReplicationSource(true)
	if canSetReadOnly(c.p) {
		c.runActions(makeWritableAction("r2", 1))
	}
	c.runActions(writeTestDataAction("r2", "diverged"))
	if canSetReadOnly(c.p) {
		c.runActions(makeReadOnlyAction("r2", 2))
	}
	c.runActions(snapshotAction("r2", 2, "diverged"))
	diverged := c.observePool().Prints["r2@diverged"]
	c.runActions(revertAction("r2", 2, "s1"), transferSnapshotAction("r1", "r2", 2, "s2", "s1"))
	check := func() {
		c.Helper()
		seen, object := c.observePool(), c.mustStat("r2")
		if seen.Prints["r2"] != seen.Prints["r1@s2"] || seen.Prints["r2@diverged"] != diverged || len(seen.Debris) > 0 {
			c.Errorf("after a receive on a replica with a diverged snapshot:\n%s", seen)
		}
		if canSetReadOnly(c.p) && !object.Sealed {
			c.Error("the replica is no longer sealed after a revert")
		}
	}
	check()
	c.restartPool(runStepWithoutFaults)
	check()
	if _, ok := c.p.(drivers.Cloner); ok {
		c.runActions(cloneAction("r3", 1, "r2", "diverged"))
		if seen := c.observePool(); seen.Prints["r3"] != diverged {
			c.Errorf("clone of the diverged snapshot:\n%s", seen)
		}
		c.runActions(deleteReplicaAction("r3", 1))
	}
	c.runActions(snapshotAction("r1", 2, "s5"), transferSnapshotAction("r1", "r2", 2, "s5", "s2"), deleteSnapshotAction("r2", 2, "diverged"))
	if seen := c.observePool(); seen.Prints["r2"] != seen.Prints["r1@s5"] || len(seen.Debris) > 0 {
		c.Errorf("after deleting the diverged snapshot:\n%s", seen)
	}
}

func (c *poolCase) testReceiveResumes() {
	c.setUpReplicationSource(false)
	for i, snap := range []cairn.SnapshotID{"s1", "s2"} {
		base := []cairn.SnapshotID{"", "s1"}[i]
		before := c.observePool()
		c.runActions(interruptedTransferAction("r1", "r2", 1, snap, base))
		c.restartPool(runStepWithoutFaults)
		seen := c.observePool()
		for _, name := range []string{"r2", "r2@s1", "r2@s2"} {
			if seen.Prints[name] != before.Prints[name] {
				c.Errorf("a partial receive of %s is visible in %s:\n%s", snap, name, seen)
			}
		}
		_, partial, err := c.p.(drivers.Receiver).Partial(c.ctx, "r2")
		if err != nil || partial != "" && partial != snap {
			c.Errorf("Partial: %s, %v; want %s or nothing", partial, err, snap)
		}
		c.runActions(transferSnapshotAction("r1", "r2", 1, snap, base))
		after := c.observePool()
		if want := before.Prints["r1@"+string(snap)]; after.Prints["r2@"+string(snap)] != want || after.Prints["r2"] != want {
			c.Errorf("after resuming the transfer of %s:\n%s", snap, after)
		}
		if token, partial, err := c.p.(drivers.Receiver).Partial(c.ctx, "r2"); token != "" || partial != "" || err != nil {
			c.Errorf("Partial() after a complete receive = %q, %s, %v", token, partial, err)
		}
	}
}

func (c *poolCase) testAbandonDiscardsPartialReceive() {
	r := c.p.(drivers.Receiver)
	c.must(r.Abandon(c.ctx, "r2", 1)) // Abandon succeeds if there is nothing to discard.
	c.setUpReplicationSource(false)
	for i, snap := range []cairn.SnapshotID{"s1", "s2"} {
		base := []cairn.SnapshotID{"", "s1"}[i]
		before := c.observePool()
		for range 2 {
			c.runActions(interruptedTransferAction("r1", "r2", 1, snap, base), abandonReceiveAction("r2", 1), abandonReceiveAction("r2", 1))
			if token, partial, err := r.Partial(c.ctx, "r2"); token != "" || partial != "" || err != nil {
				c.Errorf("Partial after Abandon: %q, %s, %v", token, partial, err)
			}
			c.expectPoolUnchanged(before)
		}
		c.runActions(transferSnapshotAction("r1", "r2", 1, snap, base))
	}
	if list := c.mustStat("r2").Snapshots; !slices.ContainsFunc(list, func(s drivers.SnapshotObject) bool { return s.ID == "s2" }) {
		c.Errorf("final snapshots = %+v", list)
	}
}
