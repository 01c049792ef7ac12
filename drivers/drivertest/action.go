package drivertest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Action is one idempotent operation on a pool. Like Cairn's reconciler, it checks the current
// state and does only what is missing, so it can be retried after any interruption.
type Action struct {
	Name string
	// Needs is the capability that the action requires, or "" for none.
	Needs cairn.Capability
	// Offered reports whether a pool meets requirements that no Capability expresses. It is nil if
	// Needs is sufficient.
	Offered func(drivers.Pool) bool
	// RevertsIfNeeded is set if the action reverts a replica only when its data differs from the
	// snapshot. Object.Reverted may then remain unset after a crash: if the data was already
	// restored, the retry skips the revert.
	RevertsIfNeeded bool
	Do              func(ctx context.Context, p drivers.Pool, s Storage, d Data) error
}

const gib = 1 << 30

// canRunOn reports whether the pool supports the action.
func (a Action) canRunOn(p drivers.Pool) bool {
	return (a.Needs == "" || slices.Contains(drivers.CapabilitiesOf(p), a.Needs)) && (a.Offered == nil || a.Offered(p))
}

// statIfExists is like Pool.Stat, but reports an absent replica as false instead of an error.
func statIfExists(ctx context.Context, p drivers.Pool, id cairn.ReplicaID) (drivers.Object, bool, error) {
	object, err := p.Stat(ctx, id)
	if errors.Is(err, cairn.ErrNotFound) {
		return drivers.Object{}, false, nil
	}
	return object, err == nil, err
}

func newCreateSpec(d Data, id cairn.ReplicaID, epoch uint64, size int64) drivers.CreateSpec {
	return drivers.CreateSpec{ID: id, Epoch: epoch, Size: size, Format: replicaFormat(d)}
}

func createReplicaAction(id cairn.ReplicaID, epoch uint64, size int64) Action {
	return Action{Name: "create " + string(id), Do: func(ctx context.Context, p drivers.Pool, _ Storage, d Data) error {
		object, _, err := statIfExists(ctx, p, id)
		if err != nil || object.Ready {
			return err
		}
		_, err = p.Create(ctx, newCreateSpec(d, id, epoch, size))
		return err
	}}
}

func cloneAction(id cairn.ReplicaID, epoch uint64, source cairn.ReplicaID, snap cairn.SnapshotID) Action {
	return cloneWithSizeAction(id, epoch, gib, source, snap)
}

func cloneWithSizeAction(id cairn.ReplicaID, epoch uint64, size int64, source cairn.ReplicaID, snap cairn.SnapshotID) Action {
	name := fmt.Sprintf("clone %s from %s@%s", id, source, snap)
	return Action{Name: name, Needs: cairn.CapClone, Do: func(ctx context.Context, p drivers.Pool, _ Storage, d Data) error {
		object, _, err := statIfExists(ctx, p, id)
		if err != nil || object.Ready {
			return err
		}
		_, err = p.(drivers.Cloner).Clone(ctx, newCreateSpec(d, id, epoch, size), source, snap)
		return err
	}}
}

func deleteReplicaAction(id cairn.ReplicaID, epoch uint64) Action {
	return Action{Name: "delete " + string(id), Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
		_, exists, err := statIfExists(ctx, p, id)
		if err != nil || !exists {
			return err
		}
		return p.Delete(ctx, id, epoch)
	}}
}

func writeTestDataAction(id cairn.ReplicaID, seed string) Action {
	return Action{Name: fmt.Sprintf("fill %s with %s", id, seed), Do: func(ctx context.Context, p drivers.Pool, _ Storage, d Data) error {
		object, err := p.Stat(ctx, id)
		if err != nil {
			return err
		}
		return fillReplica(ctx, p, d, object, seed)
	}}
}

func createUnmanagedAction(name, seed string) Action {
	return Action{Name: "plant " + name, Do: func(_ context.Context, _ drivers.Pool, s Storage, d Data) error {
		root, err := s.Plant(name)
		if err != nil {
			return err
		}
		return d.Fill(root, seed)
	}}
}

// resizeAction returns an action that resizes a replica. If the replica cannot shrink, the action
// expects a smaller size to be rejected.
func resizeAction(id cairn.ReplicaID, epoch uint64, size int64) Action {
	name := fmt.Sprintf("resize %s to %s", id, cairn.FormatSize(size))
	return Action{Name: name, Needs: cairn.CapResize, Do: func(ctx context.Context, p drivers.Pool, _ Storage, d Data) error {
		object, err := p.Stat(ctx, id)
		if err != nil || object.Size == size && object.Epoch == epoch {
			return err
		}
		info, err := p.Info(ctx)
		if err != nil {
			return err
		}
		wantErr := cairn.ErrDataLoss
		if replicaFormat(d) == cairn.FormatBlock {
			wantErr = cairn.ErrNotSupported
		}
		err = p.(drivers.Resizer).Resize(ctx, id, epoch, size)
		switch {
		case replicaFormat(d) != cairn.FormatBlock && !info.GrowsOnly || size >= object.Size:
			return err
		case err == nil:
			return errors.New("shrinking succeeded on a replica that cannot shrink")
		case errors.Is(err, wantErr):
			return nil
		}
		return err
	}}
}

func snapshotAction(id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) Action {
	name := fmt.Sprintf("snapshot %s@%s", id, snap)
	return Action{Name: name, Needs: cairn.CapSnapshot, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
		object, err := p.Stat(ctx, id)
		if err != nil || hasSnapshot(object, snap, true) {
			return err
		}
		_, err = p.(drivers.Snapshotter).CreateSnapshot(ctx, id, epoch, snap)
		return err
	}}
}

func deleteSnapshotAction(id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) Action {
	name := fmt.Sprintf("delete snapshot %s@%s", id, snap)
	return Action{Name: name, Needs: cairn.CapSnapshot, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
		object, err := p.Stat(ctx, id)
		if err != nil || !hasSnapshot(object, snap, false) {
			return err
		}
		return p.(drivers.Snapshotter).DeleteSnapshot(ctx, id, epoch, snap)
	}}
}

// hasSnapshot reports whether object has the snapshot. An incomplete snapshot counts unless
// mustBeReady is set.
func hasSnapshot(object drivers.Object, snap cairn.SnapshotID, mustBeReady bool) bool {
	for _, s := range object.Snapshots {
		if s.ID == snap && (s.Ready || !mustBeReady) {
			return true
		}
	}
	return false
}

// revertAction returns an action that reverts unconditionally. The contract allows repeating a
// revert while the replica is not exported.
func revertAction(id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) Action {
	name := fmt.Sprintf("revert %s to %s", id, snap)
	return Action{Name: name, Needs: cairn.CapRevert, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
		return p.(drivers.Reverter).Revert(ctx, id, epoch, snap)
	}}
}

func adoptReplicaAction(id cairn.ReplicaID, epoch uint64, name string) Action {
	return Action{Name: fmt.Sprintf("adopt %s as %s", name, id), Needs: cairn.CapAdopt, Do: func(ctx context.Context, p drivers.Pool, _ Storage, d Data) error {
		object, _, err := statIfExists(ctx, p, id)
		if err != nil || object.Ready {
			return err
		}
		_, err = p.(drivers.Adopter).Adopt(ctx, newCreateSpec(d, id, epoch, gib), name)
		return err
	}}
}

func releaseReplicaAction(id cairn.ReplicaID, epoch uint64, name string) Action {
	return Action{Name: fmt.Sprintf("release %s as %s", id, name), Needs: cairn.CapAdopt, Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
		_, exists, err := statIfExists(ctx, p, id)
		if err != nil || !exists {
			return err
		}
		return p.(drivers.Adopter).Release(ctx, id, epoch, name)
	}}
}

// RandomActions returns a random, valid sequence of at least n actions on a few replicas, for a
// pool with every capability. The sequence is deterministic for a seed. Each action assumes that
// the previous ones succeeded.
func RandomActions(seed uint64, n int) []Action {
	r := rand.New(rand.NewPCG(seed, 0))
	l := actionGenerator{r: r}
	for len(l.actions) < n {
		l.appendRandomAction(len(l.actions))
	}
	return l.actions
}

// actionGenerator tracks which replicas and snapshots exist after the actions generated so far.
type actionGenerator struct {
	r        *rand.Rand
	actions  []Action
	replicas []modelReplica
	released []string
}

type modelReplica struct {
	id        cairn.ReplicaID
	snapshots []cairn.SnapshotID
}

func (l *actionGenerator) appendRandomAction(n int) {
	epoch := uint64(n + 1)
	id, snap := cairn.ReplicaID(fmt.Sprintf("r%d", n)), cairn.SnapshotID(fmt.Sprintf("s%d", n))
	if len(l.replicas) == 0 {
		l.replicas = append(l.replicas, modelReplica{id: id})
		l.actions = append(l.actions, createReplicaAction(id, epoch, gib), writeTestDataAction(id, fmt.Sprint("seed ", n)))
		return
	}
	at := l.r.IntN(len(l.replicas))
	replica := &l.replicas[at]
	switch choice := l.r.IntN(10); {
	case choice == 0 && len(l.replicas) < 4:
		l.actions = append(l.actions, createReplicaAction(id, epoch, gib))
		l.replicas = append(l.replicas, modelReplica{id: id})
	case choice == 1 && len(l.released) > 0:
		l.actions = append(l.actions, adoptReplicaAction(id, epoch, l.released[0]))
		l.released = l.released[1:]
		l.replicas = append(l.replicas, modelReplica{id: id})
	case choice == 2 && len(replica.snapshots) == 0:
		l.actions = append(l.actions, releaseReplicaAction(replica.id, epoch, "released-"+string(replica.id)))
		l.released = append(l.released, "released-"+string(replica.id))
		l.replicas = append(l.replicas[:at], l.replicas[at+1:]...)
	case choice == 3 && len(replica.snapshots) == 0:
		l.actions = append(l.actions, deleteReplicaAction(replica.id, epoch))
		l.replicas = append(l.replicas[:at], l.replicas[at+1:]...)
	case choice == 4 && len(replica.snapshots) > 0 && len(l.replicas) < 4:
		l.actions = append(l.actions, cloneAction(id, epoch, replica.id, replica.snapshots[0]))
		l.replicas = append(l.replicas, modelReplica{id: id})
	case choice == 5 && len(replica.snapshots) > 0:
		l.actions = append(l.actions, revertAction(replica.id, epoch, replica.snapshots[l.r.IntN(len(replica.snapshots))]))
	case choice == 6 && len(replica.snapshots) > 0:
		l.actions = append(l.actions, deleteSnapshotAction(replica.id, epoch, replica.snapshots[0]))
		replica.snapshots = replica.snapshots[1:]
	case choice == 7:
		l.actions = append(l.actions, resizeAction(replica.id, epoch, gib+int64(n)))
	case len(replica.snapshots) < 3:
		l.actions = append(l.actions, snapshotAction(replica.id, epoch, snap))
		replica.snapshots = append(replica.snapshots, snap)
	default:
		l.actions = append(l.actions, writeTestDataAction(replica.id, fmt.Sprint("seed ", n)))
	}
}
