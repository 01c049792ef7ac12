package replica

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

// imageMetadata copies the metadata of a running replica. The result puts that copy back.
func (f *cloneFleet) imageMetadata(id cairn.ReplicaID) (restore func()) {
	path := f.nodes[f.View().Replica(id).Node].actor.findMirrorVolume(id).RawFiles().Metadata.Name()
	content, err := os.ReadFile(path)
	mustSucceed(f, err)
	return func() { mustSucceed(f, os.WriteFile(path, content, 0o600)) }
}

func TestPowerFailureRetainsHostsOnlyIfFlushed(t *testing.T) {
	for name, c := range map[string]struct{ hasWrite, isImage, isMirrorDown, isRetained bool }{
		"idle":                        {isRetained: true},
		"recent write":                {hasWrite: true},
		"primary is an earlier image": {hasWrite: true, isImage: true},
		"mirror stays down":           {isMirrorDown: true},
	} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			_, secret := cairn.AttachmentSecret(nil, "vm")
			f.mustApply(f, &fsm.AllowAccess{Rule: cairn.AccessRule{
				ID: "vm", Share: convertedVolume, Kind: cairn.AccessHost, Who: "web1", Level: cairn.AccessRW, Secret: secret,
			}})
			<-time.After(2 * time.Minute) // The era ends in virtual time.
			synctest.Wait()
			restorePrimary := f.imageMetadata("v1")
			if c.hasWrite {
				f.write("unflushed")
			}
			if !c.isImage {
				restorePrimary = f.imageMetadata("v1")
			}
			restoreMirror := f.imageMetadata("v2")
			for _, id := range []cairn.NodeID{node1, node2} {
				f.restartNode(id)
				f.nodes[id].actor.cfg.Boot = "next"
			}
			restorePrimary() // This undoes the record of the clean stop.
			restoreMirror()
			if f.nodes[node2].isPartitioned = c.isMirrorDown; c.isMirrorDown {
				f.mustApply(f, &fsm.SetNodeState{Node: node2, State: cairn.NodeDown})
			}
			var spec drivers.ExportSpec
			f.await("the export", func() bool {
				spec = f.nodes[node1].exporter.specs[drivers.ExportID{Replica: "v1"}]
				return spec.Primary != nil
			})
			if (len(spec.Rules) == 1) != c.isRetained || spec.Primary.Losses() != 1 || (spec.HarmlessLosses == 1) != c.isRetained {
				f.Errorf("%d hosts after %d losses, of which %d are harmless", len(spec.Rules), spec.Primary.Losses(), spec.HarmlessLosses)
			}
		})
	}
}

func TestFlushedVolumeNeedsEvidence(t *testing.T) {
	settled := cairn.ReplicaHistory{Term: 1, Settled: 6, Changed: 5}
	peers := []mirror.Peer{{Replica: "a", IsReady: true, IsMember: true}, {Replica: "b", IsReady: true, IsEligible: true}, {Replica: "ejected", IsReady: true}}
	type eras = map[cairn.ReplicaID]uint64
	for name, c := range map[string]struct {
		own  cairn.ReplicaHistory
		eras eras
		want bool
	}{
		"all agree":           {settled, eras{"a": 6, "b": 5}, true},
		"one is older":        {settled, eras{"a": 6, "b": 1}, true},
		"all are older":       {settled, eras{"a": 4, "b": 1}, false},
		"one is newer":        {settled, eras{"a": 6, "b": 7}, false},
		"one is silent":       {settled, eras{"a": 6}, false},
		"no history":          {cairn.ReplicaHistory{}, eras{"a": 0, "b": 0}, false},
		"primary was copying": {cairn.ReplicaHistory{Term: 1, Settled: 6, Changed: 5, IsPartial: true}, eras{"a": 6, "b": 6}, false},
	} {
		err := checkFlushed(c.own, peers, func(p mirror.Peer) (uint64, error) {
			if era, ok := c.eras[p.Replica]; ok {
				return era, nil
			}
			return 0, cairn.ErrUnavailable
		})
		if (err == nil) != c.want {
			t.Errorf("%s: got %v, want flushed: %t", name, err, c.want)
		}
	}
}
