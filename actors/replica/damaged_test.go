package replica

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// TestDamagedReplicaCanBeDeleted checks that a replica that has lost its data is unavailable and
// stays untouched until its share is deleted.
func TestDamagedReplicaCanBeDeleted(t *testing.T) {
	f := newOfflineFixture(t)
	f.requestShare("a")
	f.reconcileShareUntilStable("a")
	f.mustApply(t, newSnapshotCommand("a", "snap1"))
	f.reconcileShareUntilStable("a")
	home := filepath.Join(f.path, "r-a")
	if err := os.RemoveAll(filepath.Join(home, "data")); err != nil {
		t.Fatal(err)
	}
	if err := f.reconcileOnce("a"); !errors.Is(err, cairn.ErrCorrupt) {
		t.Fatalf("pass: %v, want cairn.ErrCorrupt", err)
	}
	if got := cairn.HealthOf(f.View().ShareConditions(f.shareRow("a"))); got != cairn.HealthUnavailable {
		t.Errorf("health %s, want unavailable", got)
	}
	if _, err := os.Stat(filepath.Join(home, "snapshots", "snap1")); err != nil {
		t.Errorf("the damaged replica's snapshot was not retained: %v", err)
	}

	f.mustApply(t, &fsm.DeleteShare{ID: "s-a", Snapshots: true})
	f.reconcileShareUntilStable("a")
	if _, err := os.Stat(home); !errors.Is(err, fs.ErrNotExist) || f.shareRow("a") != nil {
		t.Errorf("after the deletion: %v, row %+v", err, f.shareRow("a"))
	}
}
