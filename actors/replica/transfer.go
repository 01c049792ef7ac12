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
)

// transfer is a stream into the replica, which may occupy a pass for hours. Meanwhile it keeps the
// exports of a readable standby current, so that a client that is locked out stops reading.
type transfer struct {
	*subject
	cancel  context.CancelCauseFunc
	changed chan struct{} // the wanted state may have changed
	// exporting keeps a snapshot that is being removed from being exported again.
	exporting sync.Mutex
}

// errChanged cancels a transfer whose replica has changed since it started.
var errChanged = errors.New("the replica's role or presence changed")

// Interrupt cancels a transfer that the view makes obsolete; its pass then plans again. If the
// transfer continues, the exports are checked. Call it before a wake: a transfer may take hours.
func (a *Actor) Interrupt(v *fsm.View, id cairn.ReplicaID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	running, ok := a.pulls[id]
	if !ok {
		return
	}
	row := v.Replica(id)
	if row == nil || row.Epoch != running.want.Replica.Epoch || row.Role != running.want.Replica.Role || row.Want.Presence != running.want.Replica.Want.Presence {
		running.cancel(errChanged)
		return
	}
	select {
	case running.changed <- struct{}{}:
	default:
	}
}

// startTransfer registers a transfer for Interrupt, until end is called.
func startTransfer(ctx context.Context, s *subject) (_ context.Context, t *transfer, end func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	t = &transfer{subject: s, cancel: cancel, changed: make(chan struct{}, 1)}
	var watching sync.WaitGroup
	if s.want.shows() {
		watching.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case <-t.changed:
					t.show(ctx)
				}
			}
		})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pulls[s.id] = t
	return ctx, t, func() {
		cancel(nil)
		watching.Wait()
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.pulls, s.id)
	}
}

// show updates the exports of a standby from this node's own view. The pass retries what fails.
func (t *transfer) show(ctx context.Context) {
	view := t.cfg.Viewer.View()
	row := view.Replica(t.id)
	if !t.want.shows() || row == nil || row.Epoch != t.want.Replica.Epoch {
		return
	}
	t.exporting.Lock()
	defer t.exporting.Unlock()
	if err := serveAll(ctx, t.newSubject(view, row)); err != nil && ctx.Err() == nil {
		t.cfg.Logger.Warn("standby cannot be read as it should be; Cairn keeps trying", "replica", t.id, "share", row.Share, "error", err)
	}
}

// serveAll takes the steps that concern exports, and no others.
func serveAll(ctx context.Context, s *subject) (err error) {
	exports, taken := newPublisher(s), newResults()
	for range maxSteps {
		bounded, cancel := context.WithTimeout(ctx, s.cfg.StepTimeout)
		s.have, err = s.look(bounded)
		cancel()
		if err != nil || !s.have.ready() {
			return err
		}
		step, ok := taken.next(planExports(s.want, s.have))
		if !ok {
			return nil
		}
		if err := exports.serveInTime(ctx, step); err != nil {
			return fmt.Errorf("%s: %w", step, err)
		}
		taken.done[step.key()] = step
	}
	return nil
}

// remove deletes a snapshot of a standby, even while clients read it.
func (t *transfer) remove(ctx context.Context, pool drivers.Snapshotter, snap cairn.SnapshotID) error {
	t.exporting.Lock()
	defer t.exporting.Unlock()
	served, err := t.exports(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(served, func(spec drivers.ExportSpec) bool { return spec.ID.Snapshot == snap }) {
		if err := newPublisher(t.subject).serveInTime(ctx, Step{Op: OpUnexport, Snapshot: snap}); err != nil {
			return fmt.Errorf("unexport: %w", err)
		}
	}
	return pool.DeleteSnapshot(ctx, t.id, t.want.Replica.Epoch, snap)
}

// fetch requests one snapshot and passes its stream to receive. own is the error of receive, unless
// the stream broke: then the receiving tool's complaint is only a symptom.
func fetch(ctx context.Context, puller Puller, node cairn.NodeID, request PullRequest, receive func(Offer, io.Reader) error) (offer Offer, own, err error) {
	offer, err = puller.Pull(ctx, node, request, func(offer Offer, r io.Reader) error {
		stream := &watched{Reader: r}
		if own = receive(offer, stream); own != nil && stream.err != nil {
			own = nil
			return stream.err
		}
		return own
	})
	return offer, own, err
}

// watched remembers why a stream broke off.
type watched struct {
	io.Reader
	err error
}

func (w *watched) Read(b []byte) (int, error) {
	n, err := w.Reader.Read(b)
	if err != nil && err != io.EOF {
		w.err = err
	}
	return n, err
}
