package share

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestIsBootSector checks that the MBR signature alone, which every partitioned disk has, does not
// make a disk bootable.
func TestIsBootSector(t *testing.T) {
	sector := func(code, signature byte) []byte {
		s := make([]byte, 512)
		s[0], s[510], s[511] = code, signature, 0xaa
		return s
	}
	for name, c := range map[string]struct {
		sector []byte
		want   bool
	}{
		"empty disk":      {make([]byte, 512), false},
		"partition table": {sector(0, 0x55), false},
		"boot sector":     {sector(0xeb, 0x55), true},
		"other data":      {sector(0xeb, 0x54), false},
		"short image":     {[]byte{0xeb}, false},
	} {
		if got := isBootSector(c.sector); got != c.want {
			t.Errorf("%s: %t, want %t", name, got, c.want)
		}
	}
}

// startImport creates volume "v" on n1 and starts the import task "i" for it.
func (f *fixture) startImport() {
	disks := newSparePool(f, "n1")
	disks.Protocols = []cairn.Protocol{cairn.ProtocolNBD}
	f.mustApply(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{*f.View().Pool("n1/data"), disks}}, &fsm.StartImport{
		Create: fsm.CreateFencedShare{Create: fsm.CreateShare{
			Share:    cairn.Share{ID: "v", Project: "web", Name: "v", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: cairn.VolumeType, Size: 1 << 20},
			Replicas: []fsm.Placement{{ID: "rv", Pool: disks.ID}},
		}},
		Lease: fsm.Lease{Task: "i", Rule: "a", Secret: cairn.HashSecret([]byte{1}, "s"), Duration: int64(cairn.TransferLease)},
	})
}

func (f *fixture) reportVolumeReplicaState() {
	r := f.View().Replica("rv")
	f.mustApply(&fsm.ReportReplica{Node: "n1", Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{Presence: r.Want.Presence, Size: r.Want.Size}})
}

func TestPlanImport(t *testing.T) {
	for name, c := range map[string]struct {
		prepare func(*fixture)
		node    cairn.NodeID
		steps   []Action
	}{
		"not created yet": {func(*fixture) {}, "n1", nil},
		"created":         {(*fixture).reportVolumeReplicaState, "n1", []Action{Import}},
		"another node":    {func(f *fixture) { f.reportVolumeReplicaState(); f.now = f.now.Add(time.Hour) }, "n2", nil},
		"abandoned":       {func(f *fixture) { f.now = f.now.Add(cairn.TransferLease) }, "n1", []Action{ExpireLease}},
		"cancelled":       {func(f *fixture) { f.reportVolumeReplicaState(); f.mustApply(&fsm.StopTask{Share: "v", Task: "i"}) }, "n1", nil},
		"renewed": {func(f *fixture) {
			f.now = f.now.Add(cairn.TransferLease)
			f.mustApply(&fsm.RenewLease{Task: "i", Duration: int64(cairn.TransferLease)})
		}, "n1", nil},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.startImport()
			c.prepare(f)
			plan := Plan(f.View(), f.View().Share("v"), Input{Node: c.node, Now: f.now})
			var steps []Action
			for _, step := range append(plan.Steps, plan.Long...) {
				steps = append(steps, step.Action)
			}
			if !slices.Equal(steps, c.steps) {
				t.Errorf("steps %q, want %q", steps, c.steps)
			}
			if waits := c.node == "n1" && f.View().RunningImport("v") != nil && len(plan.Steps) == 0; waits && (plan.Again == 0 || plan.Again > cairn.TransferLease) {
				t.Errorf("plans again after %s, want the end of the lease at the latest", plan.Again)
			}
		})
	}
}

func TestImporterCompletesOrFailsImport(t *testing.T) {
	for name, c := range map[string]struct {
		isRestarted bool // True if a previous process of the node opened the volume.
		flush       error
		fault       cairn.FaultCode
	}{
		"complete":    {},
		"full pool":   {flush: cairn.ErrNoSpace, fault: cairn.FaultNoSpace},
		"new process": {isRestarted: true, fault: cairn.FaultNodeDown},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, sector := newFixture(t), bytes.Repeat([]byte{0x55, 0xaa}, 256)
				f.first.Workers = map[Action]Worker{Import: f.first.Importer(func(ctx context.Context, _ cairn.ReplicaID, wait func(context.Context) error) ([]byte, error) {
					return sector, cmp.Or(wait(ctx), c.flush)
				})}
				f.startImport()
				f.reportVolumeReplicaState()
				if c.isRestarted {
					f.mustApply(&fsm.AdvanceImport{Node: "n1", Task: "i", Replica: "rv", Step: cairn.StepOpening})
				}
				f.startActor(f.first)
				if advanceTime(time.Second); !c.isRestarted {
					f.reportVolumeReplicaState()
					f.mustApply(&fsm.RenewLease{Task: "i", Complete: true})
					if advanceTime(time.Second); f.View().RunningImport("v") == nil {
						t.Fatal("the import ended while its client could still write")
					}
					f.reportVolumeReplicaState()
					advanceTime(time.Second)
				}
				task, volume := f.View().TaskByID("i"), f.View().Share("v")
				if isGood := c.fault == ""; task.Running() || task.Fault.Code != c.fault || volume.Deleted() == isGood || volume.Bootable != isGood {
					t.Errorf("task %+v, volume %+v", task, volume)
				}
			})
		})
	}
}
