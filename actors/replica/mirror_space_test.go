package replica

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/space"
)

func TestUnmeasuredPoolIsReportedUntilItRecovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, failure := newVolumeFleet(t), errors.New("statfs failed")
		var isRepaired atomic.Bool
		var reported error
		actor := f.nodes[node1].actor
		actor.cfg.ObserveReplication = func(_ cairn.ReplicaID, err error) { reported = err }
		actor.cfg.MeasurePool = func(context.Context, cairn.NodeID, cairn.PoolID) (space.Free, error) {
			if isRepaired.Load() {
				return space.Unlimited(), nil
			}
			return space.Free{}, failure
		}
		f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "sync"})
		f.awaitStandby("v2")
		actor.describeSpace(f.View(), "v1").Free() // as for a write
		f.await("the report", func() bool { return errors.Is(reported, failure) })
		isRepaired.Store(true)
		time.Sleep(shortRecheck)
		f.await("the recovery", func() bool { return !errors.Is(reported, failure) }) // Simulated ZFS has no statfs.
	})
}
