package consensus

import (
	"errors"
	"io"
	"testing"

	"github.com/hashicorp/raft"
)

// TestIncrementalSyncFindsSnapshotFile fails if the Raft library stores an unfinished snapshot at
// another path than pacedSink expects.
func TestIncrementalSyncFindsSnapshotFile(t *testing.T) {
	dir := t.TempDir()
	files, err := raft.NewFileSnapshotStore(dir, 1, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	sink, err := pacedSnapshots{files, dir}.Create(raft.SnapshotVersionMax, 7, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	_, err = sink.Write(make([]byte, flushEvery))
	if err := errors.Join(err, sink.Close()); err != nil {
		t.Fatal(err)
	}
	if kept, err := files.List(); err != nil || len(kept) != 1 || kept[0].Size != flushEvery {
		t.Errorf("stored snapshots = %v, %v", kept, err)
	}
}
