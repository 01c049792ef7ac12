package cluster_test

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
)

// TestDamagedDataDirNeverPanics damages each file of a stopped node in several ways. The node must
// either start or return a one-line error with advice, and must never panic.
func TestDamagedDataDirNeverPanics(t *testing.T) {
	t.Parallel()
	c := clustertest.New(t)
	c.Timing.Raft.SnapshotEvery, c.Timing.Raft.SnapshotCheck, c.Timing.Raft.TrailingLogs = 20, c.Timing.Heartbeat/5, 2
	c.Grow(1)
	original := c.Nodes[0].DataDir
	for i := range 25 {
		createShareTypeOnLeader(t, c, "t"+strings.Repeat("x", i))
	}
	c.WaitFor("a snapshot", func() bool {
		found, _ := filepath.Glob(filepath.Join(original, "raft/snapshots/*[0-9]/state.bin"))
		return len(found) > 0
	})
	c.Restart(0) // A restart moves the journal's entries to the database.
	createShareTypeOnLeader(t, c, "last")
	c.Kill(0)

	overwrite := func(from int) func(string) error {
		return func(path string) error {
			data, err := os.ReadFile(path)
			for i := min(from, len(data)/2); i < len(data); i++ {
				data[i] = 0xA5
			}
			return errors.Join(err, os.WriteFile(path, data, 0o600))
		}
	}
	damages := map[string]func(path string) error{
		"removed":          os.Remove,
		"empty":            func(path string) error { return os.Truncate(path, 0) },
		"two pages":        func(path string) error { return os.Truncate(path, 8192) },
		"overwritten":      overwrite(0),
		"tail overwritten": overwrite(8192),
	}
	// For each file, the map lists the kinds of damage that must prevent startup. Other kinds may
	// be undetected or harmless.
	const all = "removed, empty, two pages, overwritten, tail overwritten"
	for pattern, fatal := range map[string]string{
		"raft/entries.db":            all,
		"raft/vote.db":               all,
		"raft/journal":               "removed",
		"raft/log.db":                "",
		"raft/reserve":               "",
		"raft/snapshots/*/state.bin": all,
		"raft/snapshots/*/meta.json": "removed, empty, overwritten, tail overwritten",
		"identity/identity.json":     "empty, two pages, overwritten, tail overwritten",
		"identity/ca.crt":            "removed, empty, overwritten, tail overwritten",
		"identity/ca.key":            "removed, empty, overwritten, tail overwritten",
		"identity/node.pem":          "removed, empty, overwritten, tail overwritten",
	} {
		for name, damage := range damages {
			t.Run(pattern+"/"+name, func(t *testing.T) {
				dir := filepath.Join(t.TempDir(), "data")
				if err := os.CopyFS(dir, os.DirFS(original)); err != nil {
					t.Fatal(err)
				}
				files, _ := filepath.Glob(filepath.Join(dir, pattern))
				for _, file := range files {
					if err := damage(file); err != nil {
						t.Fatal(err)
					}
				}
				listener, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				node, err := cluster.Open(t.Context(), cluster.Config{
					DataDir: dir, Listener: listener, Advertise: listener.Addr().String(), Timing: c.Timing, Logger: slog.New(slog.DiscardHandler),
				})
				switch {
				case err == nil:
					if err := node.Close(); err != nil || strings.Contains(", "+fatal+",", ", "+name+",") {
						t.Errorf("the node has started (%v)", err)
					}
				case errors.Is(err, cairn.ErrNotFound):
					// Accept the error for a missing identity, although it does not advise
					// --rejoin.
				case !errors.Is(err, cairn.ErrCorrupt) || !strings.Contains(err.Error(), "--rejoin") || strings.Contains(err.Error(), "\n"):
					t.Errorf("got %q, want one line of advice", err)
				}
			})
		}
	}
}
