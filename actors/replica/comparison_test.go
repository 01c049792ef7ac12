package replica

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// changeSnapshot calls change for a snapshot of a replica or, if the ID is "", for its sync points.
func (f *drillFleet) changeSnapshot(replica cairn.ReplicaID, id cairn.SnapshotID, change func(root string) error) {
	f.Helper()
	object, err := f.nodes[f.View().Replica(replica).Node].pool.Stat(f.Context(), replica)
	mustSucceed(f, err)
	for _, snap := range object.Snapshots {
		if _, isSyncPoint := ParseSyncPoint(snap.ID); snap.ID == id || id == "" && isSyncPoint {
			mustSucceed(f, change(snap.Root))
		}
	}
}

func TestComparisonBeforeRemoval(t *testing.T) {
	// Snapshots share the inodes of equal files, so a write in place would damage several.
	damage := func(root string) error { return replaceFile(filepath.Join(root, "file"), []byte("bad"), 0o600) }
	addSocket := func(root string) error {
		t.Chdir(root) // The whole path is too long for a socket.
		listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: "socket"})
		if err != nil {
			return err
		}
		listener.SetUnlinkOnClose(false)
		return listener.Close()
	}
	for name, test := range map[string]struct {
		snapshot             cairn.SnapshotID
		change               func(root string) error // of the active replica
		failing              cairn.ReplicaID
		err                  error
		difference, obstacle string
	}{
		"equal":                     {},
		"damaged current data":      {change: damage, difference: "the current data has other content"},
		"damaged snapshot":          {snapshot: "old", change: damage, difference: "snapshot old has other content"},
		"a socket is not copied":    {change: addSocket},
		"unreadable active replica": {failing: "r1", err: syscall.EIO, difference: "snapshot old is unreadable on the active replica"},
		"unreadable standby":        {failing: "r2", err: syscall.EIO},
		"no response":               {failing: "r1", err: cairn.ErrUnavailable, obstacle: "snapshot old: replica r1"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newDrillFleet(t)
			f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "old", Share: fleetShare, Name: "old"}})
			f.advanceOneSyncInterval()
			f.writeFile("file", "new")
			f.advanceOneSyncInterval()
			if test.change != nil {
				f.changeSnapshot("r1", test.snapshot, test.change)
			}
			f.mustApply(t, &fsm.RemoveReplica{Replica: "r2", VerifiesFirst: true})
			c := &Comparer{Actor: f.standby.actor, Digest: func(ctx context.Context, node cairn.NodeID, id cairn.ReplicaID, snap cairn.SnapshotID) (Content, error) {
				if id == test.failing {
					return Content{}, fmt.Errorf("read: %w", test.err)
				}
				return f.nodes[node].actor.Content(ctx, id, snap)
			}}
			for range comparisonFailuresToReport {
				if _, err := c.Reconcile(t.Context(), "r2"); (err != nil) != (test.obstacle != "") {
					t.Fatalf("Reconcile() = %v", err)
				}
			}
			matches := func(got, want string) bool { return strings.HasPrefix(got, want) && (got == "") == (want == "") }
			if got := f.View().Replica("r2").Verification; got.IsComplete != (test.obstacle == "") || !matches(got.Difference, test.difference) || !matches(got.Obstacle, test.obstacle) {
				t.Errorf("got %+v", got)
			}
		})
	}
}

func TestOnlyNewestSnapshotsAreCompared(t *testing.T) {
	for name, test := range map[string]struct {
		size int64
		want string
	}{
		"small":     {1 << 30, "cba"},
		"two fit":   {maxComparedSnapshotBytes / 2, "cb"},
		"none fits": {4 << 40, ""},
	} {
		t.Run(name, func(t *testing.T) {
			all := []*cairn.Snapshot{{ID: "b", Order: 2, Size: test.size}, {ID: "c", Order: 3, Size: test.size}, {ID: "a", Order: 1, Size: test.size}}
			var got strings.Builder
			for _, s := range newestWithin(all, maxComparedSnapshotBytes) {
				got.WriteString(string(s.ID))
			}
			if got.String() != test.want {
				t.Errorf("got %q, want %q", &got, test.want)
			}
		})
	}
}
