package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// By default a memoryPool receives like ZFS: into the live data, which must be unchanged since the
// base. With memoryDisk.keepsLiveData it only adds the snapshot.

func (p *memoryPool) Seal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	err := p.updateObject(ctx, "seal", id, epoch, func(o *memoryObject) error { o.Sealed = true; return nil })
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

func (p *memoryPool) Unseal(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return p.updateObject(ctx, "unseal", id, epoch, func(o *memoryObject) error { o.Sealed = false; return nil })
}

// streamEnd terminates each stream, so that a truncated stream can be detected.
const streamEnd = "\x00end"

func (p *memoryPool) Send(_ context.Context, id cairn.ReplicaID, spec drivers.SendSpec, w io.Writer) error {
	object, err := p.loadObject(id)
	if err != nil {
		return err
	}
	data, ok := object.snapshots[spec.Snapshot]
	if _, based := object.snapshots[spec.Base]; !ok || spec.Base != "" && !based {
		return fmt.Errorf("snapshot %s or base %s: %w", spec.Snapshot, spec.Base, cairn.ErrNotFound)
	}
	p.adjustRunningSendCount(spec.Snapshot, 1)
	defer p.adjustRunningSendCount(spec.Snapshot, -1)
	if spec.Snapshot == p.unreadable {
		return errMemory
	}
	_, err = io.WriteString(w, data+streamEnd)
	return err
}

// adjustRunningSendCount adjusts the number of running sends of a snapshot and returns the previous
// number.
func (m *memoryDisk) adjustRunningSendCount(snap cairn.SnapshotID, change int) (before int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before = m.sending[snap]
	m.sending[snap] += change
	return before
}

func (p *memoryPool) SendSize(_ context.Context, id cairn.ReplicaID, spec drivers.SendSpec) (int64, error) {
	object, err := p.loadObject(id)
	return int64(len(object.snapshots[spec.Snapshot])), err
}

func (p *memoryPool) Changed(_ context.Context, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	object, err := p.loadObject(id)
	if err != nil {
		return 0, err
	}
	data, ok := object.snapshots[since]
	switch {
	case !ok:
		return 0, fmt.Errorf("snapshot %s: %w", since, cairn.ErrNotFound)
	case data == object.data:
		return 0, nil
	}
	return 1, nil
}

func (p *memoryPool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	object, err := p.loadObject(spec.ID)
	switch {
	case spec.Format == cairn.FormatBlock:
		return cairn.ErrNotSupported
	case err == nil && spec.Epoch < object.Epoch:
		return fmt.Errorf("epoch %d is below %d: %w", spec.Epoch, object.Epoch, cairn.ErrStale)
	case err == nil && object.orders[spec.Snapshot] > 0:
		return nil
	case err == nil && spec.Base == "":
		return fmt.Errorf("full stream for an existing replica: %w", cairn.ErrExists)
	case err == nil && object.orders[spec.Base] == 0, err != nil && spec.Base != "":
		return fmt.Errorf("base %s: %w", spec.Base, cairn.ErrPrecondition)
	case err != nil && !errors.Is(err, cairn.ErrNotFound):
		return err
	}
	stream, err := io.ReadAll(r)
	data, whole := strings.CutSuffix(string(stream), streamEnd)
	if err != nil || !whole {
		return fmt.Errorf("stream of %d bytes: %w: %w", len(stream), cairn.ErrCorrupt, err)
	}
	if spec.Base == "" {
		return p.do(ctx, "receive", func() error {
			object := memoryObject{data: data, snapshots: map[cairn.SnapshotID]string{}, orders: map[cairn.SnapshotID]uint64{}, Object: drivers.Object{
				ID: spec.ID, Epoch: spec.Epoch, Size: spec.Size, Label: spec.Label, Ready: true, Sealed: !p.cannotSeal, Root: p.name + "/" + string(spec.ID),
			}}
			object.addSnapshot(spec.Snapshot, data)
			p.storeObject(object)
			return nil
		})
	}
	return p.updateObject(ctx, "receive", spec.ID, spec.Epoch, func(o *memoryObject) error {
		base, ok := o.snapshots[spec.Base]
		head := o.head
		if !ok || !p.keepsLiveData && (o.data != base || head != o.orders[spec.Base]) {
			return fmt.Errorf("changed since %s: %w", spec.Base, cairn.ErrPrecondition)
		}
		if o.addSnapshot(spec.Snapshot, data); p.keepsLiveData {
			o.head = head
		} else {
			o.data = data
		}
		return nil
	})
}

func (p *memoryPool) Partial(context.Context, cairn.ReplicaID) (string, cairn.SnapshotID, error) {
	return "", "", nil
}

func (p *memoryPool) Abandon(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	err := p.updateObject(ctx, "abandon", id, epoch, func(*memoryObject) error { return nil })
	if errors.Is(err, cairn.ErrNotFound) {
		return nil
	}
	return err
}

func (p *memoryPool) RecordActive(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return p.updateObject(ctx, "record role", id, epoch, func(o *memoryObject) error { o.WasActive = true; return nil })
}
