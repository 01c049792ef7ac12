package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// A query for a mirror's newest era is retried, because its node has usually just started.
const eraQueryTimeout, eraQueryPause = 5 * time.Second, 100 * time.Millisecond

// isFlushed reports whether a change announces a loss of caches that provably held no write.
func (c mirrorCluster) isFlushed(ctx context.Context, change mirror.Change) bool {
	if !change.IsLoss || change.IsRescanned || c.cfg.Asker == nil {
		return false
	}
	view, local := c.cfg.Viewer.View(), c.FindMirror(c.id)
	set, err := readMirrorSet(view, c.id)
	if err != nil || local == nil || view.CommandVersion() < fsm.FencedHostsVersion || !view.Share(view.Replica(c.id).Share).IsVolume() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, eraQueryTimeout*time.Duration(c.cfg.Patience))
	defer cancel()
	err = checkFlushed(local.History(), set.Peers, func(peer mirror.Peer) (uint64, error) { return c.queryNewestEra(ctx, peer) })
	if err != nil {
		c.cfg.Logger.Info("mirror: writes that were not flushed may be lost", "replica", c.id, "reason", err)
	}
	return err == nil
}

// checkFlushed returns nil if a new primary has all acknowledged writes on disk. Every member stamps
// a write durably before it is acknowledged, and settles its era only after a flush. An earlier
// image of a disk looks flushed too, so one other replica must agree, and none may contradict.
func checkFlushed(own cairn.ReplicaHistory, peers []mirror.Peer, newestEra func(mirror.Peer) (uint64, error)) error {
	if !own.IsKnown() || own.IsPartial || own.Changed > own.Settled {
		return errors.New("the replica has changes that were not settled")
	}
	isConfirmed := false
	for _, peer := range peers {
		if !peer.IsReady || !peer.IsMember && !peer.IsEligible {
			continue
		}
		era, err := newestEra(peer)
		if err != nil {
			return fmt.Errorf("replica %s: %w", peer.Replica, err)
		}
		if era > own.Settled {
			return fmt.Errorf("replica %s: has later changes", peer.Replica)
		}
		isConfirmed = isConfirmed || era >= own.Changed
	}
	if !isConfirmed {
		return errors.New("no other replica confirms that the data is current")
	}
	return nil
}

func (c mirrorCluster) queryNewestEra(ctx context.Context, peer mirror.Peer) (uint64, error) {
	for {
		states, err := c.cfg.Asker.SyncStates(ctx, peer.Node, []cairn.ReplicaID{peer.Replica})
		if err == nil {
			if len(states) == 1 && states[0].NewestEra != 0 {
				return states[0].NewestEra, nil
			}
			err = fmt.Errorf("is not open: %w", cairn.ErrUnavailable)
		}
		select {
		case <-time.After(eraQueryPause):
		case <-ctx.Done():
			return 0, err
		}
	}
}

// newestEra returns SyncState.NewestEra of a local replica.
func (a *Actor) newestEra(id cairn.ReplicaID) uint64 {
	local := a.FindMirror(id)
	if local == nil {
		return 0
	}
	history := local.History()
	return max(history.Changed, history.Settled)
}
