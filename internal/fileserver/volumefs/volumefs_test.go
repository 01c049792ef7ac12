package volumefs_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/fileserver/volumefs"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

const blockSize = 4096

// disk is a primary in memory that loses its unflushed writes in a power failure.
type disk struct {
	drivers.Primary
	isStale atomic.Bool
	held    atomic.Int64 // requests that were rejected as stale
	// blockedBy is the result of WhyBlocked while isStale is set.
	blockedBy error
	losses    uint64
	size      atomic.Int64

	mu               sync.Mutex
	durable, current map[int64][]byte
	snapshot         *disk
	// beforeWrite is called with mu held.
	beforeWrite func(offset int64)
}

func newDisk(blocks map[int64][]byte) *disk {
	d := &disk{durable: make(map[int64][]byte), current: make(map[int64][]byte)}
	maps.Copy(d.durable, blocks)
	maps.Copy(d.current, blocks)
	return d
}

// afterPowerFailure returns the disk that the next primary would find.
func (d *disk) afterPowerFailure() *disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	return newDisk(d.durable)
}

func (d *disk) use(do func()) error {
	if d.isStale.Load() {
		d.held.Add(1)
		return cairn.ErrStale
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	do()
	return nil
}

func (d *disk) WhyBlocked() error {
	if d.isStale.Load() {
		return d.blockedBy
	}
	return nil
}

func (d *disk) Losses() uint64 { return d.losses }
func (d *disk) Size() int64    { return max(d.size.Load(), cairn.MinVolumeShareSize) }
func (d *disk) Close() error   { return nil }

func (d *disk) Read(_ context.Context, p []byte, offset int64) error {
	return d.use(func() {
		clear(p)
		for i := 0; i < len(p); i += blockSize {
			copy(p[i:], d.current[offset+int64(i)])
		}
	})
}

func (d *disk) Write(_ context.Context, p []byte, offset int64) error {
	return d.use(func() {
		if d.beforeWrite != nil {
			d.beforeWrite(offset)
		}
		for i := 0; i < len(p); i += blockSize {
			d.current[offset+int64(i)] = bytes.Clone(p[i : i+blockSize])
		}
	})
}

func (d *disk) Zero(_ context.Context, r drivers.Range, _ bool) error {
	return d.use(func() {
		maps.DeleteFunc(d.current, func(offset int64, _ []byte) bool { return r.Start <= offset && offset < r.End })
	})
}

func (d *disk) Flush(context.Context) error {
	return d.use(func() { d.durable = maps.Clone(d.current) })
}

func (d *disk) Extents(_ context.Context, r drivers.Range) ([]drivers.Range, error) {
	return []drivers.Range{r}, nil
}

func (d *disk) OpenSnapshot(context.Context, cairn.SnapshotID) (block.Snapshot, error) {
	return d.snapshot, nil
}

// server records exports in place of Ganesha or Samba, which systemtest runs.
type server struct {
	drivers.Exporter
	exports  map[drivers.ExportID]drivers.ExportSpec
	requests sync.WaitGroup          // in progress
	prepare  func(root string) error // called by Export unless it is nil
}

func (s *server) Export(_ context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if s.prepare != nil {
		if err := s.prepare(spec.Root); err != nil {
			return nil, err
		}
	}
	s.exports[spec.ID] = spec
	return nil, nil
}

func (s *server) Unexport(_ context.Context, id drivers.ExportID) error {
	s.requests.Wait()
	delete(s.exports, id)
	return nil
}

func (s *server) Exports(context.Context) ([]drivers.ExportSpec, error) {
	return slices.Collect(maps.Values(s.exports)), nil
}

type fixture struct {
	*testing.T
	drivers.Exporter
	mounter   *volumefs.Mounter
	server    *server
	broken    chan cairn.ReplicaID
	isDeposed atomic.Bool
}

func (f *fixture) Check(cairn.ReplicaID, uint64) error {
	if f.isDeposed.Load() {
		return cairn.ErrStale
	}
	return nil
}

func newFixture(t *testing.T) *fixture {
	if err := volumefs.CheckMachine(); err != nil {
		t.Skipf("cannot mount volumes: %v", err)
	}
	f := &fixture{T: t, server: &server{exports: make(map[drivers.ExportID]drivers.ExportSpec)}, broken: make(chan cairn.ReplicaID, 1)}
	var err error
	f.mounter, err = volumefs.New(volumefs.Config{
		Dir: filepath.Join(t.TempDir(), "mounts"), TempDir: t.TempDir(), Guard: f, Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Broken: func(_ cairn.Protocol, id cairn.ReplicaID) { f.broken <- id },
	})
	f.must(err)
	f.Exporter = f.mounter.Wrap(cairn.ProtocolNFS, f.server)
	t.Cleanup(func() { f.must(f.mounter.Close(func() error { return nil })) })
	return f
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// newSpec describes a new share whose NFS server defers writes.
func newSpec(d *disk) drivers.ExportSpec {
	return drivers.ExportSpec{
		ID: drivers.ExportID{Replica: cairn.ReplicaID(uuid.NewString())}, Share: cairn.ShareID(uuid.NewString()), Root: "volume",
		Primary: d, Size: d.Size(), IsNew: true, Address: netip.MustParsePrefix("192.0.2.1/24"),
	}
}

// export returns the directory that the server gets.
func (f *fixture) export(spec drivers.ExportSpec) string {
	f.Helper()
	_, err := f.Export(f.Context(), spec)
	f.must(err)
	return f.server.exports[spec.ID].Root
}

func (f *fixture) expectFile(path, want string) {
	f.Helper()
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		f.Errorf("read %q, %v; want %q", got, err, want)
	}
}

// TestNativeChangesAreDurable cuts the power after each kind of change that Ganesha acknowledges
// without a sync.
func TestNativeChangesAreDurable(t *testing.T) {
	f, d := newFixture(t), newDisk(nil)
	root := f.export(newSpec(d))
	file := filepath.Join(root, "file")
	for _, change := range []struct {
		name string
		do   func() error
	}{
		{"create", func() error { return os.WriteFile(file, nil, 0o644) }},
		{"chmod", func() error { return os.Chmod(file, 0o600) }},
		{"chown", func() error { return os.Chown(file, 7, 8) }},
		{"truncate", func() error { return os.Truncate(file, 9) }},
		{"allocate", func() error { return allocate(file, 8192) }},
		{"utimes", func() error { return os.Chtimes(file, time.Time{}, time.Unix(10, 0)) }},
		{"setxattr", func() error { return unix.Setxattr(file, "user.note", []byte("x"), 0) }},
		{"link", func() error { return os.Link(file, root+"/link") }},
		{"mkdir", func() error { return os.Mkdir(root+"/dir", 0o755) }},
		{"symlink", func() error { return os.Symlink("file", root+"/symlink") }},
		{"rename", func() error { return os.Rename(root+"/link", root+"/renamed") }},
		{"remove", func() error { return os.Remove(root + "/renamed") }},
	} {
		f.must(change.do())
		next := newSpec(d.afterPowerFailure())
		if got, want := f.describe(f.export(next)), f.describe(root); !slices.Equal(got, want) {
			t.Errorf("%s is lost: found %v, want %v", change.name, got, want)
		}
		f.must(f.Unexport(t.Context(), next.ID))
	}
}

func allocate(path string, size int64) error {
	file, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(unix.Fallocate(int(file.Fd()), 0, 0, size), file.Close())
}

type entry struct {
	name           string
	mode, uid, gid uint32
	size, modified int64
	attributeBytes int
}

func (f *fixture) describe(dir string) (all []entry) {
	names, err := os.ReadDir(dir)
	f.must(err)
	for _, name := range names {
		var stat unix.Stat_t
		f.must(unix.Lstat(filepath.Join(dir, name.Name()), &stat))
		attributes, err := unix.Llistxattr(filepath.Join(dir, name.Name()), nil)
		f.must(err)
		all = append(all, entry{name.Name(), stat.Mode, stat.Uid, stat.Gid, stat.Size, stat.Mtim.Nano(), attributes})
	}
	return all
}

// Clients of a server that outlives the mount would not repeat their writes.
func TestNativeSharedServerWritesThrough(t *testing.T) {
	f, d := newFixture(t), newDisk(nil)
	spec := newSpec(d)
	spec.Address = netip.Prefix{}
	root := f.export(spec)
	for i := range 21 {
		name := fmt.Sprint("/file", i)
		f.must(os.WriteFile(root+name, []byte("data"), 0o644))
		if i%10 == 0 { // The first files are flushed, and later ones are written with FUA.
			f.expectFile(f.export(newSpec(d.afterPowerFailure()))+name, "data")
		}
	}
}

func TestNativeOnlyBlankNewVolumeIsFormatted(t *testing.T) {
	for name, test := range map[string]struct {
		blocks map[int64][]byte
		isNew  bool
	}{
		"an old share whose superblock is zero": {map[int64][]byte{blockSize: []byte("data")}, false},
		"a new share with a damaged superblock": {map[int64][]byte{0: []byte("?FSB")}, true},
	} {
		t.Run(name, func(t *testing.T) {
			f, d := newFixture(t), newDisk(test.blocks)
			spec := newSpec(d)
			spec.IsNew = test.isNew
			if _, err := f.Export(t.Context(), spec); err == nil || !maps.EqualFunc(d.current, test.blocks, bytes.Equal) {
				t.Errorf("export: %v, and the volume has %d blocks; want an error and no change", err, len(d.current))
			}
		})
	}
}

// The worst power failure keeps the first superblock, and loses all other unflushed writes.
func TestNativeInterruptedFormatIsRepeated(t *testing.T) {
	f, d := newFixture(t), newDisk(nil)
	var interrupted *disk
	d.beforeWrite = func(offset int64) {
		if offset == 0 && interrupted == nil {
			interrupted = newDisk(d.durable)
		}
	}
	spec := newSpec(d)
	f.export(spec)
	torn := newDisk(interrupted.durable)
	torn.current[0] = d.afterPowerFailure().current[0]
	for _, next := range []*disk{interrupted, torn} {
		f.must(os.WriteFile(f.export(newSpec(next))+"/file", nil, 0o644))
	}
}

func TestNativeSnapshotReplaysLogAndHasItsOwnUUID(t *testing.T) {
	f, d := newFixture(t), newDisk(nil)
	live := newSpec(d)
	root := f.export(live)
	f.must(os.WriteFile(root+"/file", []byte("old"), 0o644))
	f.must(f.mounter.Sync(t.Context(), live.ID.Replica))
	f.must(os.Mkdir(root+"/only-in-the-log", 0o755))
	d.snapshot = d.afterPowerFailure()
	f.must(os.WriteFile(root+"/file", []byte("new"), 0o644))

	snapshot, clone := live, newSpec(d.afterPowerFailure())
	snapshot.ID.Snapshot, snapshot.Size = cairn.SnapshotID(uuid.NewString()), 0
	frozen := f.export(snapshot)
	f.expectFile(frozen+"/file", "old")
	if err := os.Remove(frozen + "/only-in-the-log"); !errors.Is(err, unix.EROFS) || len(f.describe(frozen)) != 2 {
		t.Errorf("remove in the snapshot: %v, and it has %v", err, f.describe(frozen))
	}
	if !maps.EqualFunc(d.snapshot.current, d.snapshot.durable, bytes.Equal) {
		t.Error("the mount has changed the snapshot")
	}
	for dir, want := range map[string]string{root: string(live.Share), frozen: string(snapshot.ID.Snapshot), f.export(clone): string(clone.Share)} {
		device := disktest.Run(t, "findmnt", "--noheadings", "--output", "SOURCE", "--target", dir)
		if got := disktest.Run(t, "blkid", "--probe", "--match-tag", "UUID", "--output", "value", device); got != want {
			t.Errorf("%s has the UUID %s, want %s", dir, got, want)
		}
	}
}

// A request waits while its primary is gone. It does not block the next export, and reaches the next
// primary only if that has the same data.
func TestNativeOldMountReachesNextPrimaryOnlyWithoutLoss(t *testing.T) {
	for name, test := range map[string]struct {
		epoch, losses uint64
		want          int // directories in the end
	}{"restart": {0, 0, 2}, "another epoch": {1, 0, 0}, "loss": {0, 1, 0}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f, d := newFixture(t), newDisk(nil)
			spec := newSpec(d)
			old, err := os.OpenRoot(f.export(spec))
			f.must(err)
			defer old.Close()
			d.isStale.Store(true)
			var blockedErr error
			f.server.requests.Go(func() { blockedErr = old.Mkdir("blocked", 0o755) })
			for tick := time.Tick(time.Millisecond); d.held.Load() < 2; <-tick {
			}

			next := d.afterPowerFailure()
			spec.Primary, spec.Epoch, next.losses = next, test.epoch, test.losses
			f.export(spec)
			f.server.requests.Wait()
			d.isStale.Store(false)
			if err := old.Mkdir("late", 0o755); (err == nil) != (test.want > 0) || (blockedErr == nil) != (test.want > 0) {
				t.Errorf("the old mount returns %v and %v", blockedErr, err)
			}
			if found := f.describe(f.export(newSpec(next.afterPowerFailure()))); len(found) != test.want {
				t.Errorf("the next primary has %v, want %d directories", found, test.want)
			}
		})
	}
}

func TestNativeFailedFileSystemIsMountedAgain(t *testing.T) {
	for name, command := range map[string][]string{"shutdown": {"xfs_io", "-x", "-c", "shutdown"}, "unmount": {"umount", "--lazy"}} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			spec := newSpec(newDisk(nil))
			root := f.export(spec)
			f.must(os.Mkdir(root+"/dir", 0o755))
			disktest.Run(t, command[0], append(command[1:], filepath.Dir(root))...)
			if id := <-f.broken; id != spec.ID.Replica {
				t.Errorf("reported %s", id)
			}
			if listed, err := f.Exports(t.Context()); err != nil || len(listed) != 1 || listed[0].Root == spec.Root {
				t.Errorf("exports = %v, %v; want one that differs from its spec", listed, err)
			}
			if found := f.describe(f.export(spec)); len(found) != 1 {
				t.Errorf("the new mount has %v", found)
			}
		})
	}
}

func TestNativeFailedStatfsIsAnError(t *testing.T) {
	f, spec := newFixture(t), newSpec(newDisk(nil))
	mounts := filepath.Dir(filepath.Dir(f.export(spec)))
	f.must(os.Rename(mounts, mounts+".away"))
	_, _, err := f.mounter.Used(t.Context(), spec.ID.Replica)
	f.must(os.Rename(mounts+".away", mounts))
	if !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v, want the error of statfs", err)
	}
	if used, isMounted, err := f.mounter.Used(t.Context(), spec.ID.Replica); used == 0 || !isMounted || err != nil {
		t.Errorf("afterwards: %d, %t, %v", used, isMounted, err)
	}
	f.must(f.Unexport(t.Context(), spec.ID))
	if _, isMounted, err := f.mounter.Used(t.Context(), spec.ID.Replica); isMounted || err != nil {
		t.Errorf("after the unexport: %t, %v", isMounted, err)
	}
}

// TestNativeKillEndsAllProcesses kills the only user of a mount namespace that has dirty pages, as in
// a container.
func TestNativeKillEndsAllProcesses(t *testing.T) {
	const childVariable = "CAIRN_VOLUMEFS_CHILD"
	f := newFixture(t)
	if os.Getenv(childVariable) != "" {
		f.must(unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""))
		spec := newSpec(newDisk(nil))
		f.must(os.WriteFile(f.export(spec)+"/file", []byte("dirty"), 0o644))
		registration, stat := "/sys/fs/xfs/"+filepath.Base(f.mounter.Devices()[spec.ID.Replica]), unix.Stat_t{}
		f.must(unix.Stat(registration, &stat))
		fmt.Println(registration, stat.Ino)
		f.must(unix.Kill(os.Getpid(), unix.SIGKILL))
	}
	for range 2 {
		var output bytes.Buffer
		child, err := tool.Start(tool.Spec{
			Name: os.Args[0], Args: []string{"-test.run=^" + t.Name() + "$"}, Env: []string{childVariable + "=1", "TMPDIR=" + t.TempDir()},
			Stdout: &output, Namespaces: unix.CLONE_NEWNS,
		})
		f.must(err)
		exit := child.Wait()
		var registration string
		var inode uint64
		if _, err := fmt.Sscan(output.String(), &registration, &inode); err != nil {
			t.Fatalf("the child has mounted nothing: %v: %s", exit, &output)
		}
		// An unmount that hangs keeps the file system registered. Another may reuse its device.
		for tick, deadline := time.Tick(10*time.Millisecond), time.Now().Add(30*time.Second); ; <-tick {
			var stat unix.Stat_t
			if err := unix.Stat(registration, &stat); errors.Is(err, fs.ErrNotExist) || err == nil && stat.Ino != inode {
				break
			} else if time.Now().After(deadline) {
				t.Fatalf("%s still exists: %v", registration, err)
			}
		}
	}
}
