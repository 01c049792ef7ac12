package replica

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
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

func TestRevertThatWouldFillNeededMirrorFails(t *testing.T) {
	for name, test := range map[string]struct {
		failure error
		want    string
	}{
		"full pool":       {want: "the mirrors need 4KiB"},
		"unmeasured pool": {errors.New("statfs failed"), "space is unknown: statfs failed"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newVolumeFleet(t)
				actor := f.nodes[node1].actor
				actor.cfg.MeasurePool = func(context.Context, cairn.NodeID, cairn.PoolID) (space.Free, error) {
					return space.Free{}, test.failure
				}
				f.mustApply(t, &fsm.CreateType{Type: cairn.ShareType{
					Name: "two", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Snapshots: true, Clone: true, Revert: true,
					Specs: map[string]string{cairn.SpecMinCopies: "2"},
				}})
				f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "two"})
				f.awaitStandby("v2")
				f.await("the checksums", func() bool { return actor.findMirrorVolume("v1").Checksums().Uncertain == 0 })
				f.write("old")
				f.createSnapshot("s")
				mustSucceed(t, actor.findPrimary("v1").Zero(t.Context(), drivers.Range{End: mib}, true))
				f.mustApply(t, &fsm.RevertShare{ID: convertedVolume, Snapshot: "s", Task: "revert"})
				f.await("the revert", func() bool { return !f.View().TaskByID("revert").Running() })
				if fault := f.View().TaskByID("revert").Fault; !strings.Contains(fault.Message, test.want) || f.hasData("v1", "old") {
					t.Errorf("the revert has changed the data, or has the fault %q", fault.Message)
				}
			})
		})
	}
}
