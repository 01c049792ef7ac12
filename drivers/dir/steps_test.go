package dir_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
)

// TestOrderOfFileSystemChanges compares the file system steps of every operation with a golden
// file. Crash tests cannot observe durability, but a reviewer can check in that file that each
// COMMIT step comes after the syncs that it depends on. The steps of one copy run in any order, so
// they are sorted and counted.
func TestOrderOfFileSystemChanges(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pool")
	var recorded recorder
	var p *dir.Pool
	datadriven.RunTest(t, "testdata/steps", func(t *testing.T, d *datadriven.TestData) string {
		recorded.takeRecordedSteps()
		if d.Cmd == "open" {
			var err error
			p, err = dir.Open(t.Context(), dir.Config{Path: path, PoolID: poolID, Step: recorded.recordStep})
			must(t, err)
			return recorded.takeRecordedSteps()
		}
		args := make([]string, 3)
		for i, arg := range d.CmdArgs {
			args[i] = arg.Key
		}
		if err := runPoolOperationByName(t.Context(), p, path, d.Cmd, args); err != nil {
			return recorded.takeRecordedSteps() + "error: " + err.Error() + "\n"
		}
		return recorded.takeRecordedSteps()
	})
	must(t, p.Close())
}

func runPoolOperationByName(ctx context.Context, p *dir.Pool, path, op string, args []string) error {
	id, snap := cairn.ReplicaID(args[0]), cairn.SnapshotID(args[1])
	spec := drivers.CreateSpec{ID: id, Epoch: 1, Size: gib}
	var err error
	switch op {
	case "create":
		_, err = p.Create(ctx, spec)
	case "create-volume":
		spec.Format = cairn.FormatBlock
		_, err = p.Create(ctx, spec)
	case "clone":
		_, err = p.Clone(ctx, spec, cairn.ReplicaID(args[1]), cairn.SnapshotID(args[2]))
	case "delete":
		err = p.Delete(ctx, id, 1)
	case "resize-with-higher-epoch":
		err = p.Resize(ctx, id, 2, 2*gib)
	case "snapshot":
		_, err = p.CreateSnapshot(ctx, id, 2, snap)
	case "layered-snapshot":
		_, err = exclusivePool{p}.CreateSnapshot(ctx, id, 2, snap)
	case "write-volume":
		err = writeFirstBlock(ctx, p, path, id, args[1])
	case "replicate-volume": // The destination is "standby".
		var stream bytes.Buffer
		spec.ID, spec.Format = "standby", cairn.FormatBlock
		if err = p.Send(ctx, id, drivers.SendSpec{Snapshot: snap, Base: cairn.SnapshotID(args[2]), Version: p.StreamVersion()}, &stream); err == nil {
			err = exclusivePool{p}.Receive(ctx, drivers.ReceiveSpec{CreateSpec: spec, Snapshot: snap, Base: cairn.SnapshotID(args[2])}, &stream)
		}
	case "delete-snapshot":
		err = p.DeleteSnapshot(ctx, id, 2, snap)
	case "revert":
		err = p.Revert(ctx, id, 2, snap)
	case "adopt":
		_, err = p.Adopt(ctx, spec, args[1])
	case "release":
		err = p.Release(ctx, id, 2, args[1])
	case "put": // Simulate a client's write.
		err = os.WriteFile(filepath.Join(path, args[0], "data", args[1]), []byte("data"), 0o644)
	default:
		err = fmt.Errorf("no operation %q", op)
	}
	return err
}

// writeFirstBlock writes to a volume as an exporter does.
func writeFirstBlock(ctx context.Context, p *dir.Pool, path string, id cairn.ReplicaID, text string) error {
	hook, err := p.OpenWriteHook(ctx, id)
	if err != nil {
		return err
	}
	if err := hook.Prepare(0, int64(len(text))); err != nil {
		return err
	}
	disk, err := os.OpenFile(filepath.Join(path, string(id), "data", "disk"), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = disk.WriteString(text)
	return errors.Join(err, disk.Close())
}

// recorder provides a Step that records the names of the steps.
type recorder struct {
	mu    sync.Mutex
	names []string
}

func (r *recorder) recordStep(name string, do func() error) error {
	r.mu.Lock()
	r.names = append(r.names, name)
	r.mu.Unlock()
	return do()
}

// takeRecordedSteps formats and clears the recorded steps.
func (r *recorder) takeRecordedSteps() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	names := r.names
	r.names = nil
	var b strings.Builder
	for len(names) > 0 {
		end := slices.IndexFunc(names, func(name string) bool { return !strings.HasPrefix(name, "copy ") })
		switch {
		case end == 0:
			end = 1
		case end < 0:
			end = len(names)
		}
		copies := slices.Clone(names[:end])
		slices.Sort(copies)
		for len(copies) > 0 {
			n := len(copies) - len(slices.DeleteFunc(slices.Clone(copies), func(name string) bool { return name == copies[0] }))
			if n > 1 {
				fmt.Fprintf(&b, "%s (%d times)\n", copies[0], n)
			} else {
				fmt.Fprintln(&b, copies[0])
			}
			copies = copies[n:]
		}
		names = names[end:]
	}
	return b.String()
}
