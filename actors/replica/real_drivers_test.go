package replica

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/btrfs"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

// TestPromotionsOnDirPoolsNeedNoFullCopy and TestBtrfsPromotionsNeedNoFullCopy promote three
// replicas in random order, using the streams of real drivers. The 2 MiB share is sent in full only
// to seed the two standbys. After that, only changes are sent.
func TestPromotionsOnDirPoolsNeedNoFullCopy(t *testing.T) {
	t.Parallel()
	checkPromotionsInAnyOrder(t, dirPoolOpener(t), drivers.CapabilitiesOf(&dir.Pool{}))
}

func TestBtrfsPromotionsNeedNoFullCopy(t *testing.T) {
	t.Parallel()
	runInMountNamespace(t, func(t *testing.T) {
		checkPromotionsInAnyOrder(t, btrfsPoolOpener(t), drivers.CapabilitiesOf(&btrfs.Pool{}))
	})
}

// dirPoolOpener returns a function that opens a dir pool for each node of a fleet.
func dirPoolOpener(t *testing.T) func(*fleetNode) drivers.Pool {
	base := scratchDir(t)
	return func(m *fleetNode) drivers.Pool {
		closePool(m)
		path := filepath.Join(base, string(m.id))
		mustSucceed(t, os.MkdirAll(path, 0o700))
		pool, err := dir.Open(t.Context(), dir.Config{Path: path, PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler)})
		mustSucceed(t, err)
		t.Cleanup(func() { _ = pool.Close() })
		return pool
	}
}

// closePool closes the pool of a node's previous process.
func closePool(m *fleetNode) {
	if pool, ok := m.pool.(io.Closer); ok {
		_ = pool.Close()
	}
}

// btrfsPoolOpener returns a function that opens a btrfs pool for each node, and the same pool after
// a restart. It must be called within runInMountNamespace.
func btrfsPoolOpener(t *testing.T) func(*fleetNode) drivers.Pool {
	base := scratchDir(t)
	mounted := make(map[cairn.NodeID]string)
	return func(m *fleetNode) drivers.Pool {
		closePool(m)
		if mounted[m.id] == "" {
			mounted[m.id] = mountBtrfs(t, filepath.Join(base, string(m.id)))
		}
		pool, err := btrfs.Open(t.Context(), btrfs.Config{Path: mounted[m.id], PoolID: cairn.MakePoolID(m.id, "data"), Logger: slog.New(slog.DiscardHandler)})
		mustSucceed(t, err)
		t.Cleanup(func() { _ = pool.Close() })
		return pool
	}
}

func mustSucceed(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runInMountNamespace runs body in a child process with a private mount namespace. It requires
// root.
func runInMountNamespace(t *testing.T, body func(t *testing.T)) {
	t.Helper()
	const inside = "CAIRN_TEST_MOUNT"
	if os.Geteuid() != 0 {
		t.Skip("mounts file systems: run as root")
	}
	if os.Getenv(inside) != "" {
		mustSucceed(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_PRIVATE, ""))
		body(t)
		return
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", drivertest.Verbose, "-test.timeout=0")
	cmd.Env = append(os.Environ(), inside+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.CombinedOutput()
	drivertest.Replay(t, out, err)
}

// mountBtrfs creates a btrfs file system and mounts it at path.
func mountBtrfs(t *testing.T, path string) string {
	t.Helper()
	image := path + ".image"
	mustSucceed(t, os.MkdirAll(path, 0o700))
	mustSucceed(t, os.WriteFile(image, nil, 0o600))
	mustSucceed(t, os.Truncate(image, 512*mib))
	for _, command := range [][]string{{"mkfs.btrfs", "-q", image}, {"mount", "-o", "loop", image, path}} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			t.Skipf("%s: %v: %s", command[0], err, out)
		}
	}
	t.Cleanup(func() { mustSucceed(t, syscall.Unmount(path, syscall.MNT_DETACH)) })
	return path
}

func checkPromotionsInAnyOrder(t *testing.T, open func(*fleetNode) drivers.Pool, caps []cairn.Capability) {
	seed := testseed.Get(t)
	random := rand.New(rand.NewPCG(seed, 1))
	s := &fileFleet{newFleetWithPools(t, 3, cairn.FailoverManual, caps, open, withReadableStandbys), random}
	const files, size = 32, 64 << 10
	for n := range files {
		s.writeRandomFile(fmt.Sprint("file-", n), size)
	}
	s.advanceOneSyncInterval()
	s.expectReplicasEqual()
	if s.fullStreams != 2 || s.bytesSent < 2*files*size {
		t.Fatalf("%d full streams, %d bytes", s.fullStreams, s.bytesSent)
	}
	for round := range 7 {
		before, active := s.bytesSent, s.View().Share(fleetShare).Active
		s.writeRandomFile(fmt.Sprint("file-", random.IntN(files)), size)
		if round%3 == 0 {
			s.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: cairn.SnapshotID(fmt.Sprint("p", round)), Share: fleetShare, Name: fmt.Sprint("p", round)}})
		}
		want := s.hashFileTree(s.statReplica(active).Root)
		next := cairn.ReplicaID(fmt.Sprint("r", 1+random.IntN(3)))
		if next == active {
			next = cairn.ReplicaID(fmt.Sprint("r", 1+(int(active[1]-'0'))%3))
		}
		s.promoteReplica(next)
		if got := s.hashFileTree(s.statReplica(next).Root); got != want {
			t.Errorf("round %d: the data on %s differs from what %s had", round, next, active)
		}
		// For a path this long, the btrfs driver sends a file tree instead of the kernel's stream.
		deep := strings.Repeat(strings.Repeat("d", 250)+"/", round%2*13)
		s.writeRandomFile(filepath.Join(deep, "another"), size)
		s.advanceOneSyncInterval()
		s.expectReplicasEqual()
		// Allow 12 file sizes of traffic. That covers two files for each of two standbys, and
		// driver overhead of less than four files. It also covers the data that btrfs sends before
		// it falls back from its native stream to a file tree.
		if moved := s.bytesSent - before; moved > 12*size {
			t.Errorf("round %d: %d bytes moved for %d that were written", round, moved, 2*size)
		}
	}
	if s.fullStreams != 2 {
		t.Errorf("%d full streams, want only the 2 that seeded the standbys", s.fullStreams)
	}
	t.Logf("%d bytes at first, %d in all", 2*files*size, s.bytesSent)
}

// fileFleet is a fleet on real file systems.
type fileFleet struct {
	*fleet
	random *rand.Rand
}

func (s *fileFleet) statReplica(id cairn.ReplicaID) drivers.Object {
	s.Helper()
	object, err := s.nodes[s.View().Replica(id).Node].pool.Stat(context.Background(), id)
	mustSucceed(s, err)
	return object
}

// writeRandomFile writes a file with random content to the active replica.
func (s *fileFleet) writeRandomFile(name string, size int) {
	s.Helper()
	data := make([]byte, size)
	for i := range data {
		data[i] = byte(s.random.Uint32())
	}
	path := filepath.Join(s.statReplica(s.View().Share(fleetShare).Active).Root, name)
	mustSucceed(s, os.MkdirAll(filepath.Dir(path), 0o700))
	mustSucceed(s, replaceFile(path, data, 0o600))
}

func (s *fileFleet) hashFileTree(root string) string {
	s.Helper()
	sum, err := drivertest.Tree{}.Fingerprint(root)
	mustSucceed(s, err)
	return sum
}

// expectReplicasEqual checks that every standby is in sync, and that its snapshots and its export
// have the same content as the active replica's.
func (s *fileFleet) expectReplicasEqual() {
	s.Helper()
	v := s.View()
	source := s.statReplica(v.Share(fleetShare).Active)
	for r := range v.ReplicasOf(fleetShare) {
		if r.ID == source.ID {
			continue
		}
		if r.State != cairn.ReplicaInSync {
			s.Fatalf("%s is %s: %s", r.ID, r.State, r.Have.Fault.Message)
		}
		object := s.statReplica(r.ID)
		newest := newestSyncPoint(readySnapshotIDs(source.Snapshots))
		compared := 0
		for _, here := range object.Snapshots {
			for _, there := range source.Snapshots {
				if here.ID != there.ID {
					continue
				}
				compared++
				if s.hashFileTree(here.Root) != s.hashFileTree(there.Root) {
					s.Errorf("%s is in sync, but its snapshot %s differs from that on %s", r.ID, here.ID, source.ID)
				}
			}
		}
		if compared == 0 || newestSyncPoint(readySnapshotIDs(object.Snapshots)) != newest {
			s.Errorf("%s is in sync without sync point %s", r.ID, newest)
		}
		shown := s.nodes[r.Node].exporter.specs[drivers.ExportID{Replica: r.ID, Snapshot: newest}]
		if !shown.Standby || !shown.ReadOnly || s.hashFileTree(shown.Root) != s.hashFileTree(source.Root) {
			s.Errorf("%s is in sync, but its export %+v is not a read-only copy of the active replica", r.ID, shown)
		}
	}
}
