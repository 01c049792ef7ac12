package dir_test

import (
	"context"
	"io"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// exclusivePool calls a pool as the actor does for a replica that only Cairn's servers write to.
type exclusivePool struct{ *dir.Pool }

func (p exclusivePool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	return p.CaptureSnapshot(ctx, drivers.CaptureSpec{
		SnapshotRequest: drivers.SnapshotRequest{Replica: id, Epoch: epoch, Snapshot: snap}, Exclusive: true,
		Pause: func() (func() error, error) { return func() error { return nil }, nil },
	})
}

func (p exclusivePool) Send(ctx context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) error {
	if spec.Version == 0 && !spec.Exchange {
		spec.Version = p.StreamVersion()
	}
	return p.Pool.Send(ctx, id, spec, w)
}

func (p exclusivePool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	spec.Exclusive = true
	return p.Pool.Receive(ctx, spec, r)
}

// exclusiveStorage opens its pools as exclusivePool.
type exclusiveStorage struct{ drivertest.Storage }

func (s exclusiveStorage) Open(ctx context.Context, step drivertest.Step) (drivers.Pool, error) {
	p, err := s.Storage.Open(ctx, step)
	if err != nil {
		return nil, err
	}
	return exclusivePool{p.(*dir.Pool)}, nil
}

func (s exclusiveStorage) Close(p drivers.Pool) error { return p.(exclusivePool).Close() }

// newExclusiveHarness returns a harness whose snapshots share data with their replicas.
func newExclusiveHarness(base string) drivertest.Harness {
	h := newHarness(base)
	h.New = func(t *testing.T) (drivertest.Storage, func()) {
		s, remove := newStorage(t, base)
		return exclusiveStorage{s}, remove
	}
	return h
}

func TestConformanceOfLinkedShares(t *testing.T) {
	t.Parallel()
	drivertest.Conformance(t, newExclusiveHarness(inMemoryDir(t)))
}

func TestCrashSweepOfLinkedShares(t *testing.T) {
	h := newExclusiveHarness(inMemoryDir(t))
	h.Data = smallTree{}
	drivertest.CrashSweep(t, h)
}

func TestFullDiskSweepOfLinkedShares(t *testing.T) {
	h := newExclusiveHarness(inMemoryDir(t))
	h.Data = smallTree{}
	drivertest.FullDiskSweep(t, h)
}
