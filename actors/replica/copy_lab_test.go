//go:build lab

package replica

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// TestLabZFSSnapshotCopyCrashSweep runs TestCrashSweepOfSnapshotCopy's crash points
// between two real zpools.
func TestLabZFSSnapshotCopyCrashSweep(t *testing.T) { sweepCopyCrashPoints(t, realZFSDisks(t), 1) }

// TestLabCopyOfShare runs a sample of TestCrashSweepOfShareCopy's crash points within a real
// zpool, where a clone would pin the snapshot.
func TestLabCopyOfShare(t *testing.T) {
	open := realZFSDisks(t)
	sweepShareCopyCrashPoints(t, func(t *testing.T) *testDisks {
		d := open(t)
		d.caps = append(slices.Clone(d.caps), cairn.CapLinkedClone)
		slices.Sort(d.caps)
		return d
	}, "node-1/data", 400)
}

// realZFSDisks creates two zpools and returns a function that provides new datasets on them for
// each fleet.
func realZFSDisks(t *testing.T) func(*testing.T) *testDisks {
	tools := tool.NewMachine()
	run := func(t testing.TB, name string, args ...string) string {
		t.Helper()
		// Ignore cancellation, because cleanup functions run commands after the test's context is
		// cancelled.
		result, err := tools.Run(context.WithoutCancel(t.Context()), tool.Cmd{Name: name, Args: args})
		mustSucceed(t, err)
		return string(result.Stdout)
	}
	base := t.TempDir()
	zpools := map[cairn.NodeID]string{"node-1": "copyone", "node-2": "copytwo"}
	for _, zpool := range zpools {
		run(t, "zpool", "create", "-O", "mountpoint="+filepath.Join(base, zpool), zpool, labdisk.New(t, 512<<20))
		t.Cleanup(func() { run(t, "zpool", "destroy", zpool) })
	}
	serial := 0
	return func(*testing.T) *testDisks {
		serial++
		serial := serial
		dataset := func(id cairn.NodeID) string { return fmt.Sprintf("%s/t%d", zpools[id], serial) }
		return &testDisks{
			caps: drivers.CapabilitiesOf(&zfs.Pool{}),
			open: func(m *fleetNode) drivers.Pool {
				pool, err := zfs.Open(t.Context(), zfs.Config{
					Dataset: dataset(m.id), PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler), Runner: crashingRunner{tools, m},
				})
				mustSucceed(t, err)
				return pool
			},
			listContents: func(t testing.TB, id cairn.NodeID) string {
				out := run(t, "zfs", "list", "-Hp", "-r", "-t", "filesystem,snapshot", "-o", "name,userrefs", dataset(id))
				return strings.ReplaceAll(out, dataset(id), "")
			},
		}
	}
}
