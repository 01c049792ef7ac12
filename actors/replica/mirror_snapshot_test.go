package replica

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// slowViewer lets the cluster move on before its first linearizable read returns.
type slowViewer struct {
	Viewer
	meanwhile func()
}

func (s *slowViewer) ReadView(ctx context.Context) (*fsm.View, error) {
	view, err := s.Viewer.ReadView(ctx)
	if run := s.meanwhile; run != nil {
		s.meanwhile = nil
		run()
	}
	return view, err
}

func TestMirrorDeletesOnlyAbandonedSnapshots(t *testing.T) {
	for name, c := range map[string]struct{ hasRow, losesQuorum, wantKept bool }{
		"newer than the view": {hasRow: true, wantKept: true},
		"without a quorum":    {hasRow: true, losesQuorum: true, wantKept: true},
		"abandoned":           {},
	} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			m := f.nodes[node2]
			send := func(id cairn.SnapshotID) {
				mustSucceed(f, f.nodes[node1].actor.findPrimary("v1").Snapshot(f.Context(), id))
				synctest.Wait()
			}
			send("stray") // Its deletion needs the linearizable view.
			m.actor.cfg.Viewer = &slowViewer{m.viewer, func() {
				if c.hasRow {
					f.mustApply(f, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "new", Share: convertedVolume, Name: "new"}})
				}
				send("new")
				m.viewer.noQuorum = c.losesQuorum
			}}
			f.reconcileNode(m)
			got := readySnapshotIDs(f.stat("v2").Snapshots)
			if slices.Contains(got, "new") != c.wantKept || slices.Contains(got, "stray") != c.losesQuorum {
				f.Errorf("the mirror has the snapshots %q", got)
			}
			if fault := f.View().Replica("v2").Have.Fault; !fault.Healthy() {
				f.Errorf("the mirror has the fault %+v", fault)
			}
		})
	}
}
