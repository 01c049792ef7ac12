package dir_test

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"math"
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
)

const gib = 1 << 30

// openTestPool opens a pool in a new directory and closes it when the test ends.
func openTestPool(t *testing.T, step drivertest.Step) (*dir.Pool, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pool")
	p, err := dir.Open(t.Context(), dir.Config{Path: path, PoolID: poolID, Step: step})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
		makeDirsRemovable(path)
	})
	return p, path
}

func createReplica(t *testing.T, p *dir.Pool, id cairn.ReplicaID) drivers.Object {
	t.Helper()
	object, err := p.Create(t.Context(), drivers.CreateSpec{ID: id, Epoch: 1, Size: gib})
	if err != nil {
		t.Fatal(err)
	}
	return object
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func checkErrorIs(t *testing.T, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v; want %q", what, err, want)
	}
}

func TestOpenRejectsInvalidPool(t *testing.T) {
	tests := []struct {
		name    string
		prepare func(t *testing.T, path string)
		cfg     dir.Config
		want    error
	}{
		{"another pool's directory", func(*testing.T, string) {}, dir.Config{PoolID: "node-2/default"}, cairn.ErrPrecondition},
		{"an unmounted disk", func(t *testing.T, path string) { must(t, os.Remove(path+"/.cairn-pool")) },
			dir.Config{PoolID: poolID, MustExist: true}, cairn.ErrUnavailable},
		{"a missing directory", func(t *testing.T, path string) { must(t, os.RemoveAll(path)) },
			dir.Config{PoolID: poolID, MustExist: true}, os.ErrNotExist},
		{"a file", func(t *testing.T, path string) { must(t, os.RemoveAll(path)); must(t, os.WriteFile(path, nil, 0o644)) },
			dir.Config{PoolID: poolID}, unix.ENOTDIR},
		{"a corrupt marker file", func(t *testing.T, path string) { must(t, os.WriteFile(path+"/.cairn-pool", []byte("{"), 0o644)) },
			dir.Config{PoolID: poolID}, cairn.ErrCorrupt},
		{"an unreadable marker file", func(t *testing.T, path string) { makeUnreadable(t, path+"/.cairn-pool") },
			dir.Config{PoolID: poolID}, unix.ELOOP},
		{"a newer format", func(t *testing.T, path string) {
			must(t, os.WriteFile(path+"/.cairn-pool", []byte(`{"format":2,"pool":"node-1/default"}`), 0o644))
		}, dir.Config{PoolID: poolID}, cairn.ErrUpgrade},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "pool")
			p, err := dir.Open(t.Context(), dir.Config{Path: path, PoolID: poolID})
			must(t, err)
			must(t, p.Close())
			tt.prepare(t, path)
			tt.cfg.Path = path
			_, err = dir.Open(t.Context(), tt.cfg)
			checkErrorIs(t, "Open", err, tt.want)
			if err != nil && (strings.Contains(err.Error(), "\n") || !strings.Contains(err.Error(), path)) {
				t.Errorf("Open: %q; want one line that names %s", err, path)
			}
		})
	}
}

// makeUnreadable replaces path with a symbolic link to itself, so that even root gets an error
// instead of "not found".
func makeUnreadable(t *testing.T, path string) {
	t.Helper()
	must(t, os.Remove(path))
	must(t, os.Symlink(filepath.Base(path), path))
}

func TestOpenRejectsPoolInUse(t *testing.T) {
	_, path := openTestPool(t, nil)
	_, err := dir.Open(t.Context(), dir.Config{Path: path, PoolID: poolID})
	checkErrorIs(t, "Open of an open pool", err, cairn.ErrInUse)
}

// TestOpenClearsStagingDirs checks that Open removes the unfinished uploads of the previous
// process, and nothing else.
func TestOpenClearsStagingDirs(t *testing.T) {
	path := filepath.Join(t.TempDir(), "pool")
	p, err := dir.Open(t.Context(), dir.Config{Path: path, PoolID: poolID})
	must(t, err)
	object := createReplica(t, p, "r1")
	must(t, os.WriteFile(filepath.Join(object.Root, "kept"), nil, 0o644))
	must(t, os.MkdirAll(filepath.Join(object.Staging, "tree", "below"), 0o500))
	must(t, os.WriteFile(filepath.Join(object.Staging, "upload"), []byte("half"), 0o644))
	must(t, os.WriteFile(filepath.Join(object.Staging, "change"+drivers.RecoverySuffix), nil, 0o644))
	foreign := filepath.Join(path, "foreign", "staging", "file")
	must(t, os.MkdirAll(filepath.Dir(foreign), 0o755))
	must(t, os.WriteFile(foreign, nil, 0o644))
	must(t, p.Close())
	p, err = dir.Open(t.Context(), dir.Config{Path: path, PoolID: poolID})
	must(t, err)
	defer p.Close()
	left, err := os.ReadDir(object.Staging)
	if err != nil || len(left) != 1 || left[0].Name() != "change"+drivers.RecoverySuffix {
		t.Errorf("remaining entries = %v, %v; want only the record for the exporter", left, err)
	}
	for _, name := range []string{filepath.Join(object.Root, "kept"), foreign} {
		if _, err := os.Stat(name); err != nil {
			t.Error(err)
		}
	}
}

// TestReceiveCleansUpInterruptedRevert crashes a standby at each step of a revert, as in a failed
// promotion. The standby then receives the next snapshot, which must remove the copy that the
// revert left.
func TestReceiveCleansUpInterruptedRevert(t *testing.T) {
	source, _ := openTestPool(t, nil)
	root := createReplica(t, source, "r1").Root
	stream := func(base, snap cairn.SnapshotID) []byte {
		t.Helper()
		must(t, os.WriteFile(filepath.Join(root, string(snap)), []byte(snap), 0o644))
		_, err := source.CreateSnapshot(t.Context(), "r1", 1, snap)
		must(t, err)
		var data bytes.Buffer
		must(t, source.Send(t.Context(), "r1", drivers.SendSpec{Base: base, Snapshot: snap}, &data))
		return data.Bytes()
	}
	first, second := stream("", "s1"), stream("s1", "s2")
	spec := drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}, Snapshot: "s1"}
	for steps, done := int64(1), false; !done; steps++ {
		var left atomic.Int64
		left.Store(math.MaxInt64)
		path := filepath.Join(t.TempDir(), "pool")
		p, err := dir.Open(t.Context(), dir.Config{Path: path, PoolID: poolID, Step: func(_ string, do func() error) error {
			if left.Add(-1) < 0 {
				return errors.New("simulated process crash")
			}
			return do()
		}})
		must(t, err)
		must(t, p.Receive(t.Context(), spec, bytes.NewReader(first)))
		left.Store(steps)
		done = p.Revert(t.Context(), "r2", 1, "s1") == nil
		must(t, p.Close())
		p, err = dir.Open(t.Context(), dir.Config{Path: path, PoolID: poolID})
		must(t, err)
		next := spec
		next.Base, next.Snapshot = "s1", "s2"
		must(t, p.Receive(t.Context(), next, bytes.NewReader(second)))
		must(t, p.Close())
		if left, err := os.ReadDir(filepath.Join(path, "r2", "revert")); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("crash after %d steps: the revert directory still contains %v (%v)", steps, left, err)
		}
	}
}

// TestReceiveRemovesUnfinishedUploads checks that a replica that is no longer served drops its
// unfinished uploads when it receives the next snapshot.
func TestReceiveRemovesUnfinishedUploads(t *testing.T) {
	source, _ := openTestPool(t, nil)
	createReplica(t, source, "r1")
	p, _ := openTestPool(t, nil)
	spec := drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}}
	for _, snap := range []cairn.SnapshotID{"s1", "s2"} {
		_, err := source.CreateSnapshot(t.Context(), "r1", 1, snap)
		must(t, err)
		var data bytes.Buffer
		must(t, source.Send(t.Context(), "r1", drivers.SendSpec{Base: spec.Snapshot, Snapshot: snap}, &data))
		spec.Base, spec.Snapshot = spec.Snapshot, snap
		must(t, p.Receive(t.Context(), spec, &data))
		object, err := p.Stat(t.Context(), "r2")
		must(t, err)
		if left, err := os.ReadDir(object.Staging); err != nil || len(left) > 0 {
			t.Errorf("after %s: %v, %v", snap, left, err)
		}
		must(t, os.WriteFile(filepath.Join(object.Staging, "upload"), []byte("half"), 0o600))
	}
}

// An unreadable marker file must cause an error. The replica must not be treated as absent or as
// unmanaged.
func TestUnreadableMarkerIsAnError(t *testing.T) {
	tests := []struct {
		name  string
		spoil func(t *testing.T, mark string)
		want  error
	}{
		{"garbage", func(t *testing.T, mark string) { must(t, os.WriteFile(mark, []byte("\x00"), 0o600)) }, cairn.ErrCorrupt},
		{"empty", func(t *testing.T, mark string) { must(t, os.Truncate(mark, 0)) }, cairn.ErrCorrupt},
		{"newer", func(t *testing.T, mark string) { must(t, os.WriteFile(mark, []byte(`{"format":9,"id":"r1"}`), 0o600)) }, cairn.ErrUpgrade},
		{"another's", func(t *testing.T, mark string) { must(t, os.WriteFile(mark, []byte(`{"format":1,"id":"r2"}`), 0o600)) }, cairn.ErrCorrupt},
		{"no answer", makeUnreadable, unix.ELOOP},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			p, path := openTestPool(t, nil)
			kept := filepath.Join(createReplica(t, p, "r1").Root, "kept")
			must(t, os.WriteFile(kept, []byte("data"), 0o644))
			tt.spoil(t, filepath.Join(path, "r1/.cairn-replica"))
			_, err := p.Stat(t.Context(), "r1")
			checkErrorIs(t, "Stat", err, tt.want)
			_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib})
			checkErrorIs(t, "Create", err, tt.want)
			checkErrorIs(t, "Delete", p.Delete(t.Context(), "r1", 1), tt.want)
			if data, err := os.ReadFile(kept); err != nil || string(data) != "data" {
				t.Errorf("data: %q, %v", data, err)
			}
		})
	}
}

// A ready replica that has lost its data must be reported as corrupt. If it were treated as
// incomplete, it would be re-created empty.
func TestLostDataIsReportedAsCorrupt(t *testing.T) {
	p, path := openTestPool(t, nil)
	createReplica(t, p, "r1")
	_, err := p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	must(t, os.Rename(filepath.Join(path, "r1/data"), filepath.Join(path, "moved by hand")))
	_, err = p.Stat(t.Context(), "r1")
	checkErrorIs(t, "Stat", err, cairn.ErrCorrupt)
	_, err = p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib})
	checkErrorIs(t, "Create", err, cairn.ErrCorrupt)
	checkErrorIs(t, "Release", p.Release(t.Context(), "r1", 1, "out"), cairn.ErrCorrupt)
	// Stat cannot list the snapshots of a damaged replica, so Delete removes them too.
	must(t, p.Delete(t.Context(), "r1", 1))
	_, err = p.Stat(t.Context(), "r1")
	checkErrorIs(t, "Stat after Delete", err, cairn.ErrNotFound)
}

// An adopted replica that has lost its data must also be reported as corrupt.
func TestLostAdoptedDataIsReportedAsCorrupt(t *testing.T) {
	p, path := openTestPool(t, nil)
	must(t, os.Mkdir(filepath.Join(path, "theirs"), 0o755))
	_, err := p.Adopt(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib}, "theirs")
	must(t, err)
	must(t, os.Rename(filepath.Join(path, "r1/data"), filepath.Join(path, "theirs")))
	_, err = p.Stat(t.Context(), "r1")
	checkErrorIs(t, "Stat", err, cairn.ErrCorrupt)
}

// If Release is interrupted after its commit point, the retry must pass the same directory name.
// Any other name must be rejected, even if such a directory exists.
func TestRetriedReleaseRequiresSameDirName(t *testing.T) {
	interrupt := errors.New("interrupted")
	p, path := openTestPool(t, func(name string, do func() error) error {
		if name == "COMMIT take replica away" && interrupt != nil {
			return interrupt
		}
		return do()
	})
	kept := filepath.Join(createReplica(t, p, "r1").Root, "kept")
	must(t, os.WriteFile(kept, []byte("data"), 0o644))
	must(t, os.Mkdir(filepath.Join(path, "other"), 0o755))
	checkErrorIs(t, "Release", p.Release(t.Context(), "r1", 1, "ours"), interrupt)
	interrupt = nil
	checkErrorIs(t, "Release under another name", p.Release(t.Context(), "r1", 1, "other"), cairn.ErrPrecondition)
	must(t, p.Release(t.Context(), "r1", 1, "ours"))
	if data, err := os.ReadFile(filepath.Join(path, "ours/kept")); err != nil || string(data) != "data" {
		t.Errorf("released data: %q, %v", data, err)
	}
}

// A cancelled call that is still running keeps the replica's lock. The next call waits and runs no
// step meanwhile.
func TestCancelledCallHoldsReplicaLock(t *testing.T) {
	reached, resume := make(chan struct{}), make(chan struct{})
	var hold atomic.Bool
	var steps atomic.Int64
	p, _ := openTestPool(t, func(_ string, do func() error) error {
		steps.Add(1)
		if hold.CompareAndSwap(true, false) {
			close(reached)
			<-resume
		}
		return do()
	})
	hold.Store(true)
	ctx, cancelFirst := context.WithCancel(t.Context())
	done := make(chan error)
	spec := drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib}
	go func() { _, err := p.Create(ctx, spec); done <- err }()
	<-reached
	cancelFirst()
	checkErrorIs(t, "cancelled Create", <-done, cairn.ErrUnknownOutcome)
	before := steps.Load()
	short, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
	defer cancel()
	_, err := p.Create(short, spec)
	checkErrorIs(t, "Create while the first one hangs", err, cairn.ErrTimeout)
	if now := steps.Load(); now != before {
		t.Errorf("the second call ran %d steps while the first one was still running", now-before)
	}
	close(resume)
	createReplica(t, p, "r1")
}

// A manual copy of a replica's directory is not a replica, even though it has a marker file.
func TestManualCopyOfReplicaIsIgnored(t *testing.T) {
	p, path := openTestPool(t, nil)
	createReplica(t, p, "r1")
	must(t, os.CopyFS(filepath.Join(path, "backup"), os.DirFS(filepath.Join(path, "r1"))))
	list, err := p.List(t.Context())
	if err != nil || len(list) != 1 || list[0].ID != "r1" {
		t.Errorf("List() = %+v, %v; want only r1", list, err)
	}
	_, err = p.Adopt(t.Context(), drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}, "backup")
	checkErrorIs(t, "Adopt", err, cairn.ErrExists)
	must(t, p.Delete(t.Context(), "r1", 1))
	if _, err := os.Stat(filepath.Join(path, "backup/data")); err != nil {
		t.Errorf("the copy: %v", err)
	}
}

func TestAdoptRejectsNonDirectories(t *testing.T) {
	p, path := openTestPool(t, nil)
	must(t, os.WriteFile(filepath.Join(path, "file"), nil, 0o644))
	must(t, os.Symlink("/", filepath.Join(path, "link")))
	for _, name := range []string{"file", "link", ".cairn-work", ".cairn-pool"} {
		_, err := p.Adopt(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib}, name)
		checkErrorIs(t, "Adopt of "+name, err, cairn.ErrInvalid)
	}
}

// An unmanaged directory may take the replica's name between the existence check and the commit.
func TestCreateFailsIfNameIsTakenBeforeCommit(t *testing.T) {
	var path string
	p, path := openTestPool(t, func(name string, do func() error) error {
		if name == "COMMIT place replica" {
			if err := os.Mkdir(filepath.Join(path, "r1"), 0o755); err != nil {
				return err
			}
		}
		return do()
	})
	_, err := p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib})
	checkErrorIs(t, "Create", err, cairn.ErrExists)
	if left, err := os.ReadDir(filepath.Join(path, "r1")); err != nil || len(left) != 0 {
		t.Errorf("the foreign directory holds %v (%v)", left, err)
	}
}

// A snapshot cannot be deleted while it is being cloned, nor cloned while it is being deleted.
func TestCloneAndSnapshotDeletionExcludeEachOther(t *testing.T) {
	reached, resume := make(chan struct{}), make(chan struct{})
	var hold string
	p, _ := openTestPool(t, func(name string, do func() error) error {
		if name == hold {
			hold = ""
			reached <- struct{}{}
			<-resume
		}
		return do()
	})
	root := createReplica(t, p, "r1").Root
	must(t, os.WriteFile(filepath.Join(root, "file"), []byte("data"), 0o644))
	_, err := p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	done := make(chan error)

	hold = "copy directory"
	go func() {
		_, err := p.Clone(t.Context(), drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}, "r1", "s1")
		done <- err
	}()
	<-reached
	checkErrorIs(t, "DeleteSnapshot while it is cloned", p.DeleteSnapshot(t.Context(), "r1", 1, "s1"), cairn.ErrInUse)
	resume <- struct{}{}
	must(t, <-done)

	hold = "COMMIT take snapshot away"
	go func() { done <- p.DeleteSnapshot(t.Context(), "r1", 1, "s1") }()
	<-reached
	_, err = p.Clone(t.Context(), drivers.CreateSpec{ID: "r3", Epoch: 1, Size: gib}, "r1", "s1")
	checkErrorIs(t, "Clone while the snapshot is deleted", err, cairn.ErrInUse)
	resume <- struct{}{}
	must(t, <-done)
	if data, err := os.ReadFile(filepath.Join(filepath.Dir(filepath.Dir(root)), "r2/data/file")); err != nil || string(data) != "data" {
		t.Errorf("the clone: %q, %v", data, err)
	}
}

func TestExpiredDeadlineReturnsErrTimeout(t *testing.T) {
	p, _ := openTestPool(t, nil)
	ctx, cancel := context.WithDeadline(t.Context(), time.Unix(0, 0))
	defer cancel()
	_, err := p.Create(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib})
	checkErrorIs(t, "Create", err, cairn.ErrTimeout)
}

// A panic in a driver call must reach the caller, so that only one reconciliation fails. It must
// not leave the replica locked.
func TestPanicReachesCaller(t *testing.T) {
	broken := false
	p, _ := openTestPool(t, func(_ string, do func() error) error {
		if broken {
			panic("bug")
		}
		return do()
	})
	broken = true
	func() {
		defer func() {
			if got := recover(); got != "bug" {
				t.Errorf("recovered %v; want the panic of the step", got)
			}
		}()
		_, err := p.Create(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib})
		t.Errorf("Create returned %v", err)
	}()
	broken = false
	createReplica(t, p, "r1")
}

func TestSnapshotPreservesHoles(t *testing.T) {
	p, _ := openTestPool(t, nil)
	sparse := filepath.Join(createReplica(t, p, "r1").Root, "sparse")
	must(t, os.WriteFile(sparse, []byte("head"), 0o644))
	must(t, os.Truncate(sparse, 256<<20))
	snap, err := p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	var st unix.Stat_t
	must(t, unix.Stat(filepath.Join(snap.Root, "sparse"), &st))
	if st.Size != 256<<20 || st.Blocks*512 > 1<<20 {
		t.Errorf("the copy has %d bytes in %d blocks", st.Size, st.Blocks)
	}
}

func TestInfoReportsCapAndEnforcement(t *testing.T) {
	path := t.TempDir()
	p, err := dir.Open(t.Context(), dir.Config{Path: path, PoolID: poolID, MaxBytes: 1 << 20})
	must(t, err)
	defer func() { must(t, p.Close()) }()
	info, err := p.Info(t.Context())
	must(t, err)
	if info.Total != 1<<20 || info.Free > 1<<20 || info.AtomicSnapshots || info.Enforcement != drivers.EnforcedByExporter {
		t.Errorf("Info: %+v", info)
	}
	if !slices.ContainsFunc(info.Notes, func(note string) bool { return strings.Contains(note, "not by quotas") }) {
		t.Errorf("Notes: %q; want one about the missing quotas", info.Notes)
	}
}
