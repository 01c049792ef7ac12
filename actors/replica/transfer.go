package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// transfer is an incoming stream, which may occupy a pass for hours. Meanwhile it keeps the exports
// of a readable standby current, so that a revocation of access takes effect promptly.
type transfer struct {
	*subject
	cancel  context.CancelCauseFunc
	changed chan struct{} // Signals that the desired state may have changed.
	// exportMu prevents a snapshot that is being deleted from being exported again.
	exportMu sync.Mutex
}

// errReplicaChanged cancels a transfer whose replica has changed since the transfer started.
var errReplicaChanged = errors.New("the replica's role or presence changed")

// Interrupt cancels the replica's running transfer if the view makes it obsolete, so that the pass
// plans again. Otherwise it has the transfer refresh its exports. Call Interrupt before waking the
// actor, because a transfer may take hours.
func (a *Actor) Interrupt(v *fsm.View, id cairn.ReplicaID) {
	a.updatePrimary(id)
	a.mu.Lock()
	defer a.mu.Unlock()
	running, ok := a.transfers[id]
	if !ok {
		return
	}
	row := v.Replica(id)
	if row == nil || row.Epoch != running.want.Replica.Epoch || row.Role != running.want.Replica.Role || row.Want.Presence != running.want.Replica.Want.Presence ||
		v.MirrorSet(row.Share) != nil && row.Role == cairn.RoleStandby {
		running.cancel(errReplicaChanged)
		return
	}
	select {
	case running.changed <- struct{}{}:
	default:
	}
}

// startTransfer registers a transfer, so that Interrupt can find it until end is called.
func startTransfer(ctx context.Context, s *subject) (_ context.Context, t *transfer, end func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	t = &transfer{subject: s, cancel: cancel, changed: make(chan struct{}, 1)}
	var watching sync.WaitGroup
	if s.want.isReadableStandby() {
		watching.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case <-t.changed:
					t.refreshExports(ctx)
				}
			}
		})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.transfers[s.id] = t
	return ctx, t, func() {
		cancel(nil)
		watching.Wait()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.transfers, s.id)
	}
}

// refreshExports updates a standby's exports from the local view. It only logs failures, because
// the pass retries them.
func (t *transfer) refreshExports(ctx context.Context) {
	view := t.cfg.Viewer.View()
	row := view.Replica(t.id)
	if !t.want.isReadableStandby() || row == nil || row.Epoch != t.want.Replica.Epoch {
		return
	}
	t.exportMu.Lock()
	defer t.exportMu.Unlock()
	if err := reconcileExports(ctx, t.newReconcileSubject(view, row)); err != nil && ctx.Err() == nil {
		t.cfg.Logger.Warn("cannot update the exports of a readable standby; will retry", "replica", t.id, "share", row.Share, "error", err)
	}
}

// reconcileExports plans and performs only the export and unexport steps.
func reconcileExports(ctx context.Context, s *subject) (err error) {
	exports, results := newPublisher(s), newStepResults()
	for range maxSteps {
		bounded, cancel := context.WithTimeout(ctx, s.cfg.StepTimeout)
		s.have, err = s.observeStorage(bounded)
		cancel()
		if err != nil || !s.have.isReady() {
			return err
		}
		step, ok := results.nextStep(planExports(s.want, s.have))
		if !ok {
			return nil
		}
		if err := exports.applyExportStepWithTimeout(ctx, step); err != nil {
			return fmt.Errorf("%s: %w", step, err)
		}
		results.done[step.key()] = step
	}
	return nil
}

// unexportAndDeleteSnapshot deletes a standby's snapshot, even while clients are reading it.
func (t *transfer) unexportAndDeleteSnapshot(ctx context.Context, snap cairn.SnapshotID) error {
	t.exportMu.Lock()
	defer t.exportMu.Unlock()
	served, err := t.listExports(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(served, func(spec drivers.ExportSpec) bool { return spec.ID.Snapshot == snap }) {
		if err := newPublisher(t.subject).applyExportStepWithTimeout(ctx, Step{Op: OpUnexport, Snapshot: snap}); err != nil {
			return fmt.Errorf("unexport: %w", err)
		}
	}
	return volume.DeleteSnapshot(ctx, t.ref(t.want.Replica.Epoch), snap)
}

// fetchSnapshot requests one snapshot and passes its stream to receive. localErr is the error from
// receive. It is nil if the stream itself failed, because the receiver's error is then only a
// symptom.
func fetchSnapshot(ctx context.Context, puller Puller, node cairn.NodeID, request PullRequest, receive func(Offer, io.Reader) error) (offer Offer, localErr, err error) {
	offer, err = puller.Pull(ctx, node, request, func(offer Offer, r io.Reader) error {
		stream := &errorTrackingReader{Reader: r}
		if localErr = receive(offer, stream); localErr != nil && stream.err != nil {
			localErr = nil
			return stream.err
		}
		return localErr
	})
	return offer, localErr, err
}

// errorTrackingReader records the read error that interrupted a stream.
type errorTrackingReader struct {
	io.Reader
	err error
}

func (w *errorTrackingReader) Read(b []byte) (int, error) {
	n, err := w.Reader.Read(b)
	if err != nil && err != io.EOF {
		w.err = err
	}
	return n, err
}
