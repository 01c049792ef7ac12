package dir_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// replicatedShare is an exclusive share r1 with its standby r2, on one pool.
type replicatedShare struct {
	t      *testing.T
	config dir.Config
	pool   exclusivePool
	root   string
	steps  atomic.Int64
	onStep func(name string)  // called before each step, if set
	points []cairn.SnapshotID // the snapshots that both replicas have
	taken  int
	// pruneEvery is the number of rounds from one deletion of snapshots to the next.
	pruneEvery int
}

func newReplicatedShare(t *testing.T, directWrites bool) *replicatedShare {
	t.Helper()
	disk, remove := newStorage(t, inMemoryDir(t))
	s := &replicatedShare{t: t, pruneEvery: 1}
	s.config = dir.Config{Path: disk.(storage).Path, PoolID: poolID, DirectWrites: directWrites, Logger: slog.New(slog.DiscardHandler)}
	s.config.Step = func(name string, do func() error) error {
		if s.steps.Add(1); s.onStep != nil {
			s.onStep(name)
		}
		return do()
	}
	s.restart()
	t.Cleanup(func() {
		must(t, s.pool.Close())
		remove()
	})
	s.root = createReplica(t, s.pool.Pool, "r1").Root
	return s
}

func (s *replicatedShare) restart() {
	if s.pool.Pool != nil {
		must(s.t, s.pool.Close())
	}
	p, err := dir.Open(s.t.Context(), s.config)
	must(s.t, err)
	s.pool = exclusivePool{p}
}

// put replaces a file by a rename, as the WebDAV server does.
func (s *replicatedShare) put(name, text string) error {
	staged := filepath.Join(s.root, "../staging/upload")
	must(s.t, os.WriteFile(staged, []byte(text), 0o644))
	return os.Rename(staged, filepath.Join(s.root, name))
}

func (s *replicatedShare) snapshotRoot(id string, snap cairn.SnapshotID) string {
	return filepath.Join(s.config.Path, id, "snapshots", string(snap))
}

// capture takes a snapshot of r1, and returns it with the number of steps during the pause. It
// checks that the snapshot has the data as of the pause.
func (s *replicatedShare) capture() (snap cairn.SnapshotID, pausedSteps int64) {
	s.t.Helper()
	s.taken++
	snap, want, onStep := cairn.SnapshotID(fmt.Sprint("s", s.taken)), "", s.onStep
	_, err := s.pool.CaptureSnapshot(s.t.Context(), drivers.CaptureSpec{
		SnapshotRequest: drivers.SnapshotRequest{Replica: "r1", Epoch: 1, Snapshot: snap}, Exclusive: true,
		Pause: func() (_ func() error, err error) {
			s.onStep, pausedSteps = nil, s.steps.Load()
			want, err = drivertest.Tree{}.Fingerprint(s.root)
			return func() error {
				s.onStep, pausedSteps = onStep, s.steps.Load()-pausedSteps
				return nil
			}, err
		},
	})
	must(s.t, err)
	if got := fingerprintTree(s.t, s.snapshotRoot("r1", snap)); got != want {
		s.t.Fatalf("snapshot %s holds\n%s\nwant\n%s", snap, got, want)
	}
	return snap, pausedSteps
}

// replicate sends a snapshot to r2, checks the result, and returns the size of the stream. It then
// deletes old snapshots: several at once, as the actors may.
func (s *replicatedShare) replicate(snap cairn.SnapshotID) int {
	s.t.Helper()
	ctx, base := s.t.Context(), cairn.SnapshotID("")
	if len(s.points) > 0 {
		base = s.points[len(s.points)-1]
	}
	var stream bytes.Buffer
	must(s.t, s.pool.Send(ctx, "r1", drivers.SendSpec{Snapshot: snap, Base: base}, &stream))
	size := stream.Len()
	must(s.t, s.pool.Receive(ctx, drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}, Snapshot: snap, Base: base}, &stream))
	if got, want := fingerprintTree(s.t, s.snapshotRoot("r2", snap)), fingerprintTree(s.t, s.snapshotRoot("r1", snap)); got != want {
		s.t.Fatalf("the standby's snapshot %s holds\n%s\nwant\n%s", snap, got, want)
	}
	if s.points = append(s.points, snap); len(s.points) < 2+s.pruneEvery {
		return size
	}
	for ; len(s.points) > 2; s.points = s.points[1:] {
		must(s.t, errors.Join(s.pool.DeleteSnapshot(ctx, "r1", 1, s.points[0]), s.pool.DeleteSnapshot(ctx, "r2", 1, s.points[0])))
	}
	return size
}

func (s *replicatedShare) runRound() cairn.SnapshotID {
	s.t.Helper()
	snap, _ := s.capture()
	s.replicate(snap)
	return snap
}

func (s *replicatedShare) warnings() []string {
	_, err := s.pool.Stat(s.t.Context(), "r1")
	must(s.t, err)
	info, err := s.pool.Info(s.t.Context())
	must(s.t, err)
	return slices.DeleteFunc(info.Notes, func(note string) bool { return !strings.HasPrefix(note, cairn.WarningPrefix) })
}

// changeAtRandom makes one change that writes to no file in place. Many changes fail, for example
// because a name does not exist; they then change nothing.
func (s *replicatedShare) changeAtRandom(r *rand.Rand) {
	name := func() string {
		path := ""
		for range 1 + r.IntN(3) {
			path = filepath.Join(path, string(rune('a'+r.IntN(3))))
		}
		return path
	}
	from, to := filepath.Join(s.root, name()), filepath.Join(s.root, name())
	info, err := os.Lstat(from)
	switch choice, isDir := r.IntN(20), err == nil && info.IsDir(); {
	case choice < 6:
		_ = s.put(name(), fmt.Sprint(r.Int()))
	case choice < 11:
		_ = os.Mkdir(from, 0o755)
	case choice < 14:
		_ = unix.Rename(from, to)
	case choice == 14:
		_ = unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_EXCHANGE)
	case choice == 15:
		_ = os.RemoveAll(from)
	case choice == 16:
		_ = os.Link(from, to)
	case choice == 17:
		_ = os.Symlink("nowhere", from)
	case choice == 18 && isDir:
		_ = os.Chmod(from, 0o700|fs.FileMode(r.IntN(0o100)))
	case isDir && r.IntN(2) == 0:
		_ = unix.Setxattr(from, "user.note", fmt.Append(nil, r.Int()), 0)
	case isDir:
		_ = unix.Removexattr(from, "user.note")
	}
}

// Clients change the tree at random, also between the steps of a snapshot. Each snapshot must equal
// the tree at its pause, reach the standby, and never change.
func TestSnapshotsFollowRandomChanges(t *testing.T) {
	t.Parallel()
	for name, isLinked := range map[string]bool{"linked": true, "copied": false} {
		t.Run(name, func(t *testing.T) {
			seed := testseed.Get(t)
			t.Logf("CAIRN_SEED=%d", seed)
			r, s := rand.New(rand.NewPCG(seed, 0)), newReplicatedShare(t, false)
			if !isLinked { // An in-place write ends linking.
				must(t, s.put("file", "old"))
				s.runRound()
				must(t, os.WriteFile(filepath.Join(s.root, "file"), []byte("new"), 0o644))
				s.runRound()
				s.runRound()
				s.runRound()
			}
			s.pruneEvery = 2
			prints := make(map[cairn.SnapshotID]string)
			for range 200 {
				snap := s.runRandomRound(r)
				prints[snap] = fingerprintTree(t, s.snapshotRoot("r1", snap))
				for _, point := range s.points {
					if want, known := prints[point]; known && fingerprintTree(t, s.snapshotRoot("r1", point)) != want {
						t.Fatalf("snapshot %s has changed", point)
					}
				}
			}
			if warnings := s.warnings(); len(warnings) > 0 {
				t.Errorf("warnings = %q, want none", warnings)
			}
		})
	}
}

func (s *replicatedShare) runRandomRound(r *rand.Rand) cairn.SnapshotID {
	ctx := s.t.Context()
	switch choice := r.IntN(25); {
	case choice == 0:
		s.restart()
	case choice == 1 && len(s.points) > 0:
		must(s.t, s.pool.Revert(ctx, "r1", 1, s.points[0]))
	case choice < 5: // A backup's temporary snapshot.
		s.changeAtRandom(r)
		snap, _ := s.capture()
		must(s.t, s.pool.DeleteSnapshot(ctx, "r1", 1, snap))
	}
	for range r.IntN(8) {
		s.changeAtRandom(r)
	}
	if len(s.points) > 0 {
		newest := s.points[len(s.points)-1]
		changed, err := s.pool.Changed(ctx, "r1", newest)
		if must(s.t, err); changed == 0 && fingerprintTree(s.t, s.root) != fingerprintTree(s.t, s.snapshotRoot("r1", newest)) {
			s.t.Fatalf("Changed(%s) = 0, but the data differs", newest)
		}
	}
	s.onStep = func(string) {
		if r.IntN(3) == 0 {
			s.changeAtRandom(r)
		}
	}
	snap, _ := s.capture()
	s.onStep = nil
	s.replicate(snap)
	return snap
}

func TestRoundCostDoesNotGrowWithShare(t *testing.T) {
	type cost struct{ steps, pausedSteps, streamSize int64 }
	measure := func(dirs int) (c cost) {
		s := newReplicatedShare(t, false)
		for d := range dirs {
			must(t, os.Mkdir(filepath.Join(s.root, fmt.Sprint(d)), 0o755))
			for file := range 10 {
				must(t, s.put(fmt.Sprint(d, "/", file), "old"))
			}
		}
		s.pruneEvery = 3
		for round := range 12 {
			if round == 6 { // The first rounds create the trees that later ones reuse.
				c = cost{}
			}
			must(t, s.put("0/0", fmt.Sprint(round)))
			before := s.steps.Load()
			snap, paused := s.capture()
			size := s.replicate(snap)
			c = cost{c.steps + s.steps.Load() - before, c.pausedSteps + paused, c.streamSize + int64(size)}
		}
		live, liveErr := os.Stat(filepath.Join(s.root, "1/1"))
		kept, err := os.Stat(filepath.Join(s.snapshotRoot("r1", s.points[0]), "1/1"))
		if must(t, errors.Join(liveErr, err)); !os.SameFile(live, kept) {
			t.Error("a snapshot has its own copy of an unchanged file")
		}
		return c
	}
	if small, large := measure(2), measure(40); small != large || large.pausedSteps > 0 {
		t.Errorf("six rounds cost %+v with 20 files and %+v with 400; want the same, and no step in the pause", small, large)
	}
}

func TestMovedFilesAreNotSentAgain(t *testing.T) {
	const size = 1 << 20
	for name, restart := range map[string]bool{"with the journal": false, "after a restart": true} {
		t.Run(name, func(t *testing.T) {
			s := newReplicatedShare(t, false)
			at := func(name string) string { return filepath.Join(s.root, name) }
			must(t, errors.Join(os.Mkdir(at("old"), 0o755), s.put("old/a", strings.Repeat("a", size)), s.put("b", strings.Repeat("b", size))))
			s.runRound()
			must(t, errors.Join(os.Rename(at("old"), at("new")), os.Rename(at("b"), at("new/c"))))
			snap, _ := s.capture()
			if restart {
				s.restart()
			}
			estimate, err := s.pool.SendSize(t.Context(), "r1", drivers.SendSpec{Snapshot: snap, Base: s.points[0], Version: s.pool.StreamVersion()})
			if sent := s.replicate(snap); err != nil || sent > size/8 || estimate > size/8 {
				t.Errorf("the stream has %d bytes, and SendSize() = %d, %v; want no file contents", sent, estimate, err)
			}
		})
	}
}

// A linked revert needs space for directories. Without it, the revert must be one that the actor
// can reject in advance, or give up.
func TestLinkedRevertOnFullPoolChangesNothing(t *testing.T) {
	withMountNamespace(t, func(t *testing.T) {
		ctx, disk := t.Context(), newLoopDisk(t, t.TempDir(), "mkfs.ext4", "-q", "-m", "0", "-O", "^has_journal")
		disk.mount(t, "rw")
		p := exclusivePool{openPoolAt(t, disk.dir, nil)}
		defer func() { must(t, p.Close()) }()
		root := createReplica(t, p.Pool, "r1").Root
		must(t, drivertest.Tree{}.Fill(root, "one"))
		_, err := p.CreateSnapshot(ctx, "r1", 1, "s1")
		must(t, errors.Join(err, drivertest.Tree{}.Fill(root, "two")))
		want := fingerprintTree(t, root)
		fillDisk(t, disk.dir)
		size, err := p.RevertSize(ctx, "r1", "s1")
		if must(t, err); size == 0 {
			t.Error("RevertSize() = 0, want the size of the directories")
		}
		checkErrorIs(t, "Revert", p.Revert(ctx, "r1", 1, "s1"), drivers.ErrOverBudget)
		if got := fingerprintTree(t, root); got != want {
			t.Errorf("the share holds\n%s\nwant\n%s", got, want)
		}
	})
}

// inPlaceWrites are the ways in which a program on the node can change a file without replacing it.
func inPlaceWrites() map[string]func(path string) error {
	return map[string]func(string) error{
		"overwrite": func(path string) error { return os.WriteFile(path, []byte("new"), 0o644) },
		"truncate":  func(path string) error { return os.Truncate(path, 1) },
		"chmod":     func(path string) error { return os.Chmod(path, 0o600) },
		"touch":     func(path string) error { return os.Chtimes(path, time.Time{}, time.Unix(1, 0)) },
	}
}

func TestDirectWritesLeaveSnapshotsUnchanged(t *testing.T) {
	for name, write := range inPlaceWrites() {
		t.Run(name, func(t *testing.T) {
			s := newReplicatedShare(t, true)
			must(t, s.put("file", "old"))
			root := s.snapshotRoot("r1", s.runRound())
			want := fingerprintTree(t, root)
			must(t, write(filepath.Join(s.root, "file")))
			if got := fingerprintTree(t, root); got != want {
				t.Errorf("the snapshot holds\n%s\nwant\n%s", got, want)
			}
			s.runRound()
		})
	}
}

// An unannounced in-place write changes the linked snapshots. The operator must learn of it, the
// standby must get the write, and it must not happen to later snapshots.
func TestUnannouncedWriteEndsLinking(t *testing.T) {
	for name, write := range inPlaceWrites() {
		t.Run(name, func(t *testing.T) {
			s := newReplicatedShare(t, false)
			file := filepath.Join(s.root, "file")
			must(t, s.put("file", "old"))
			first := s.runRound()
			must(t, write(file))
			if changed, err := s.pool.Changed(t.Context(), "r1", first); changed == 0 || err != nil {
				t.Errorf("Changed() = %d, %v; want a change", changed, err)
			}
			root := s.snapshotRoot("r1", s.runRound())
			s.restart()
			if warnings := s.warnings(); len(warnings) != 1 || !strings.Contains(warnings[0], "changed file of replica r1") {
				t.Errorf("warnings = %q, want one that names the file", warnings)
			}
			want := fingerprintTree(t, root)
			must(t, os.WriteFile(file, []byte("newer"), 0o644))
			if got := fingerprintTree(t, root); got != want {
				t.Errorf("the later snapshot holds\n%s\nwant\n%s", got, want)
			}
			s.runRound()
			if warnings := s.warnings(); len(warnings) > 0 {
				t.Errorf("after the deletion of the changed snapshot, warnings = %q", warnings)
			}
		})
	}
}

func TestSettingDirectWritesEndsLinking(t *testing.T) {
	s := newReplicatedShare(t, false)
	must(t, s.put("file", "old"))
	first := s.runRound()
	s.config.DirectWrites = true
	s.restart()
	must(t, os.WriteFile(filepath.Join(s.root, "file"), []byte("new"), 0o644))
	if changed, err := s.pool.Changed(t.Context(), "r1", first); changed == 0 || err != nil {
		t.Errorf("Changed() = %d, %v; want a change", changed, err)
	}
	s.runRound()
}

func TestDeletedSnapshotKeepsNoData(t *testing.T) {
	s := newReplicatedShare(t, false)
	var snaps []cairn.SnapshotID
	var files []*os.File
	for range 4 {
		must(t, s.put("file", "text"))
		file, err := os.Open(filepath.Join(s.root, "file"))
		must(t, err)
		defer file.Close()
		snap, _ := s.capture()
		snaps, files = append(snaps, snap), append(files, file)
	}
	must(t, os.Remove(filepath.Join(s.root, "file")))
	for _, i := range []int{0, 3, 1, 2} {
		must(t, s.pool.DeleteSnapshot(t.Context(), "r1", 1, snaps[i]))
		var st unix.Stat_t
		if must(t, unix.Fstat(int(files[i].Fd()), &st)); st.Nlink > 0 {
			t.Errorf("the file of the deleted snapshot %s still has %d links", snaps[i], st.Nlink)
		}
	}
}

// The kernel drops events when its queue is full. The next snapshot must then look at everything.
func TestSnapshotIsCompleteAfterLostEvents(t *testing.T) {
	text, err := os.ReadFile("/proc/sys/fs/inotify/max_queued_events")
	must(t, err)
	var limit int
	_, err = fmt.Sscan(string(text), &limit)
	must(t, err)
	s := newReplicatedShare(t, false)
	must(t, errors.Join(os.Mkdir(filepath.Join(s.root, "quiet"), 0o755), s.put("a", "")))
	s.runRound()
	a, b := filepath.Join(s.root, "a"), filepath.Join(s.root, "b")
	for range limit/4 + 1 {
		must(t, errors.Join(unix.Rename(a, b), unix.Rename(b, a)))
	}
	must(t, s.put("quiet/late", "text"))
	s.runRound()
}

// A user namespace has its own limit of inotify watches.
func TestSnapshotIsCompleteWithoutEnoughWatches(t *testing.T) {
	if err := runCommand("unshare", "--map-root-user", "true"); err != nil {
		t.Skipf("needs user namespaces: %v", err)
	}
	withMountNamespace(t, func(t *testing.T) {
		must(t, os.WriteFile("/proc/sys/user/max_inotify_watches", []byte("2"), 0o644))
		s := newReplicatedShare(t, false)
		var log bytes.Buffer
		s.config.Logger = slog.New(slog.NewTextHandler(&log, nil))
		s.restart()
		s.runRound()
		must(t, os.MkdirAll(filepath.Join(s.root, "a/b/c"), 0o755))
		for _, text := range []string{"one", "two"} {
			must(t, s.put("a/b/c/file", text))
			if changed, err := s.pool.Changed(t.Context(), "r1", s.points[len(s.points)-1]); changed == 0 || err != nil {
				t.Errorf("Changed() = %d, %v; want a change", changed, err)
			}
			s.runRound()
		}
		if n := strings.Count(log.String(), "max_user_watches"); n != 1 {
			t.Errorf("the log names the limit %d times, want once:\n%s", n, &log)
		}
	}, "unshare", "--map-root-user", "--mount")
}

func TestFailedResumeDiscardsSnapshot(t *testing.T) {
	for name, exclusive := range map[string]bool{"exclusive": true, "full copy": false} {
		t.Run(name, func(t *testing.T) {
			s, errEarly := newReplicatedShare(t, false), errors.New("writes resumed early")
			_, err := s.pool.CaptureSnapshot(t.Context(), drivers.CaptureSpec{
				SnapshotRequest: drivers.SnapshotRequest{Replica: "r1", Epoch: 1, Snapshot: "torn"}, Exclusive: exclusive,
				Pause: func() (func() error, error) { return func() error { return errEarly }, nil },
			})
			checkErrorIs(t, "CaptureSnapshot", err, errEarly)
			if object, err := s.pool.Stat(t.Context(), "r1"); err != nil || len(object.Snapshots) > 0 {
				t.Errorf("Stat() = %+v, %v; want no snapshots", object, err)
			}
			s.runRound()
		})
	}
}
