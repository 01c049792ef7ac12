package shareserver

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// The clients of a share on a volume keep their locks. Ganesha drops the locks of an export that is
// removed, and those of clients that are paused for long. It accepts them back only just after its
// start. So it is stopped when such a share leaves, and starts when all of them are there.
const (
	// volumeWait is how long a server waits for a share on a volume. It covers a handover and the
	// reunion after it.
	volumeWait = 30 * time.Second
	// siblingInterval is how often a waiting export reads the replicated state.
	siblingInterval = 100 * time.Millisecond
	// A share that fails again and again restarts its siblings' server at most maxRestarts times
	// within restartWindow.
	maxRestarts   = 3
	restartWindow = 5 * time.Minute
)

// volumeState outlives the sandboxes of an instance.
type volumeState struct {
	arriving     map[cairn.ShareID]int // number of Export calls in progress
	missingSince map[cairn.ShareID]time.Time
	restarts     []time.Time
}

func newVolumeState() volumeState {
	return volumeState{arriving: make(map[cairn.ShareID]int), missingSince: make(map[cairn.ShareID]time.Time)}
}

// volumeShares returns the server's shares on volumes whose clients expect to continue.
func volumeShares(view *fsm.View, id cairn.ShareServerID, protocol cairn.Protocol) (shares []*cairn.Share) {
	if row := view.ShareServer(id); row != nil {
		for share := range view.LiveSharesOfServer(row) {
			if share.Protocol == protocol && isVolumeInUse(view, share) {
				shares = append(shares, share)
			}
		}
	}
	return shares
}

func isVolumeInUse(view *fsm.View, share *cairn.Share) bool {
	isReverting := view.RunningRevert(share.ID) != nil && !view.Replica(share.Active).Want.CheckOnly
	return share.IsOnVolume && share.Status == cairn.StatusAvailable && !share.Deleted() && !isReverting
}

// mustClientsWait reports whether an export that is being removed is a share on a volume, which
// will return to the same addresses.
func mustClientsWait(view *fsm.View, spec drivers.ExportSpec) bool {
	share, server := view.Share(spec.Share), view.ShareServer(spec.Server)
	if spec.ID.Snapshot != "" || share == nil || server == nil || share.Server != server.ID || !isVolumeInUse(view, share) {
		return false
	}
	return server.Failover == cairn.FailoverAuto || view.RunningPromotion(share.ID) == nil || leavesWithServer(view, share.ID)
}

// admitRestart reports whether the sandbox may be stopped to remove the export, and counts that.
func (a *Actor) admitRestart(view *fsm.View, found *foundExport) bool {
	if share := view.Share(found.spec.Share); !view.HasSiblings(share) || isLeaving(view, found.spec) {
		return true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	in := found.instance
	in.restarts = slices.DeleteFunc(in.restarts, func(at time.Time) bool { return time.Since(at) >= restartWindow })
	if len(in.restarts) >= maxRestarts {
		return false
	}
	in.restarts = append(in.restarts, time.Now())
	return true
}

// isLeaving reports whether the export's replica has lost its role, or is about to.
func isLeaving(view *fsm.View, spec drivers.ExportSpec) bool {
	row := view.Replica(spec.ID.Replica)
	return row == nil || row.Epoch != spec.Epoch || row.Want.Sealed || view.Share(row.Share).Deleted()
}

// recordArrival marks a share as ready for its export, until done is called.
func (a *Actor) recordArrival(in *instance, id cairn.ShareID) (done func()) {
	a.update(func() {
		in.arriving[id]++
		delete(in.missingSince, id)
	})
	return func() {
		a.update(func() {
			if in.arriving[id]--; in.arriving[id] == 0 {
				delete(in.arriving, id)
			}
		})
	}
}

// awaitedShares returns the shares on volumes that are not served, even if they are stranded, until
// they have been missing for volumeWait. The caller holds Actor.mu.
func (in *instance) awaitedShares(view *fsm.View, id cairn.ShareServerID, protocol cairn.Protocol) (awaited []cairn.ShareID) {
	for _, share := range volumeShares(view, id, protocol) {
		since, isKnown := in.missingSince[share.ID]
		switch {
		case in.isServed(drivers.ExportID{Replica: share.Active}):
			delete(in.missingSince, share.ID)
			continue
		case in.arriving[share.ID] > 0, view.Replica(share.Active).Want.Sealed && !view.IsStranded(share):
			delete(in.missingSince, share.ID) // The call or the promotion has its own timeout.
		case !isKnown:
			in.missingSince[share.ID] = time.Now()
		case time.Since(since) >= volumeWait:
			continue
		}
		awaited = append(awaited, share.ID)
	}
	return awaited
}

// waitForSiblings delays the first NFS export of a sandbox until all awaited shares have arrived.
// That export starts the grace period, which must not pass while the clients are paused.
func (a *Actor) waitForSiblings(ctx context.Context, in *instance, box Sandbox, e export) error {
	for e.protocol == cairn.ProtocolNFS {
		view := a.cfg.Cluster.View()
		a.mu.Lock()
		hasStarted, hasExited, changed := in.hasStartedNFS, in.sandbox != box, a.changed
		isWaiting := !hasStarted && slices.ContainsFunc(in.awaitedShares(view, e.spec.Server, e.protocol), func(id cairn.ShareID) bool { return in.arriving[id] == 0 })
		a.mu.Unlock()
		switch {
		case hasExited, isWaiting && isLeaving(view, e.spec):
			// A reunion promotes the shares that wait here, which their actors must notice.
			return fmt.Errorf("share %s: has moved while it waited for the other shares of its server: %w", e.spec.Share, cairn.ErrStale)
		case hasStarted:
			return nil
		case !isWaiting:
			return a.startNFS(ctx, view, in, box, e.spec.Server)
		}
		actors.SetStep(ctx, "wait for the other shares of its share server")
		actors.ReleaseSlot(ctx)
		select {
		case <-changed:
		case <-time.After(siblingInterval):
		case <-ctx.Done():
			return fmt.Errorf("share %s: waits for the other shares of its server: %w", e.spec.Share, cairn.ErrUnavailable)
		}
	}
	return nil
}

// startNFS admits the exports that have waited. Their first pause may have expired meanwhile.
func (a *Actor) startNFS(ctx context.Context, view *fsm.View, in *instance, box Sandbox, id cairn.ShareServerID) error {
	if len(volumeShares(view, id, cairn.ProtocolNFS)) > 0 {
		if err := a.pauseIfIncomplete(ctx, id, in, box, cairn.ProtocolNFS, gracePause); err != nil {
			return err
		}
	}
	a.update(func() { in.hasStartedNFS = in.hasStartedNFS || in.sandbox == box })
	return nil
}
