//go:build lab

package dir_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/tree"
)

const mib = 1 << 20

// quotaDisks holds the mkfs commands for file systems with project quotas.
var quotaDisks = map[string][]string{
	"ext4": {"mkfs.ext4", "-q", "-F", "-O", "quota,project", "-E", "quotatype=prjquota"},
	"xfs":  {"mkfs.xfs", "-q", "-f"},
}

// dropSysResource is a wrapper command that drops the capability to exceed the quotas of ext4.
var dropSysResource = []string{"setpriv", "--bounding-set=-sys_resource"}

// withQuotas runs body on each file system of quotaDisks, mounted with project quotas.
func withQuotas(t *testing.T, body func(t *testing.T, mnt string)) {
	for name, mkfs := range quotaDisks {
		t.Run(name, func(t *testing.T) {
			withMountNamespace(t, func(t *testing.T) {
				disk := newLoopDisk(t, inMemoryDir(t), mkfs...)
				disk.mount(t, "prjquota")
				body(t, disk.dir)
			}, dropSysResource...)
		})
	}
}

func TestLabQuotaConformance(t *testing.T) {
	withQuotas(t, func(t *testing.T, mnt string) { drivertest.Conformance(t, newQuotaHarness(mnt)) })
}

// TestLabQuotaCrashSweep injects crashes around the steps that change quota projects and limits.
// TestCrashSweep covers the other steps without quotas, which needs no virtual machine.
func TestLabQuotaCrashSweep(t *testing.T) {
	withQuotas(t, func(t *testing.T, mnt string) {
		h := newQuotaHarness(mnt)
		h.New = func(t *testing.T) (drivertest.Storage, func()) {
			s, remove := newStorage(t, mnt)
			return quotaStepsStorage{quotaStorage{s.(storage)}}, remove
		}
		drivertest.CrashSweep(t, h)
	})
}

// newQuotaHarness is like newHarness, but its surveys also check the quotas.
func newQuotaHarness(base string) drivertest.Harness {
	h := newHarness(base)
	h.Data = drivertest.WithoutEdgeCases(h.Data)
	h.New = func(t *testing.T) (drivertest.Storage, func()) {
		s, remove := newStorage(t, base)
		return quotaStorage{s.(storage)}, remove
	}
	return h
}

// quotaStorage also reports as debris any file in the wrong project, and any limit that differs
// from the replica's size.
type quotaStorage struct{ storage }

func (s quotaStorage) Survey(objects []drivers.Object) (map[string]string, []string, error) {
	foreign, debris, err := s.storage.Survey(objects)
	if err != nil {
		return nil, nil, err
	}
	owned := make(map[string]uint32) // expected quota project ID, by root directory
	for _, root := range foreign {
		owned[root] = 0
	}
	for _, object := range objects {
		for _, snap := range object.Snapshots {
			if snap.Ready {
				owned[snap.Root] = 0
			}
		}
		if !object.Ready {
			continue
		}
		project, _, err := dir.QuotaProjectOf(object.Root)
		if err != nil {
			return nil, nil, err
		}
		owned[object.Root], owned[object.Staging] = project, project
		if limit, err := dir.QuotaLimit(s.Path, project); err != nil {
			return nil, nil, err
		} else if project == 0 || limit != object.Size {
			debris = append(debris, fmt.Sprintf("%s has size %d, project %d and limit %d", object.ID, object.Size, project, limit))
		}
	}
	for root, project := range owned {
		strays, err := findFilesOutsideQuotaProject(root, project)
		if err != nil {
			return nil, nil, err
		}
		debris = append(debris, strays...)
	}
	return foreign, debris, nil
}

// quotaStepsStorage passes only quota and commit steps to the Step hook.
type quotaStepsStorage struct{ quotaStorage }

func (s quotaStepsStorage) Open(ctx context.Context, step drivertest.Step) (drivers.Pool, error) {
	var dead atomic.Pointer[error] // error of the first failed step; no step runs after it
	return s.quotaStorage.Open(ctx, func(name string, do func() error) error {
		if err := dead.Load(); err != nil {
			return *err
		}
		if name != "set limit" && name != "set project" && !strings.HasPrefix(name, "COMMIT ") {
			return do()
		}
		var done error
		err := step(name, func() error { done = do(); return done })
		if !errors.Is(err, done) {
			dead.Store(&err)
		}
		return err
	})
}

// findFilesOutsideQuotaProject returns the entries of a tree that do not belong to the given quota
// project.
func findFilesOutsideQuotaProject(root string, project uint32) ([]string, error) {
	top, err := tree.Open(unix.AT_FDCWD, root)
	if err != nil {
		return nil, err
	}
	defer top.Release()
	var strays []string
	checkEntry := func(at int, name string, isDir bool) error {
		has, inherited, err := dir.QuotaProjectAt(at, name)
		if has != project || inherited != (isDir && project != 0) {
			strays = append(strays, fmt.Sprintf("%s: %s has project %d, inherited: %t; want %d", root, name, has, inherited, project))
		}
		return err
	}
	err = tree.Walk(context.Background(), top, tree.Each(func(n *tree.Node) error {
		if !tree.IsDir(&n.Stat) && !tree.IsFile(&n.Stat) {
			return nil
		}
		return checkEntry(n.Dir.FD(), n.Name, tree.IsDir(&n.Stat))
	}))
	return strays, errors.Join(err, checkEntry(top.FD(), ".", true))
}

// listUsedQuotaProjects returns the non-zero quota projects that have a limit or any usage,
// according to repquota.
func listUsedQuotaProjects(t *testing.T, mnt string) []string {
	t.Helper()
	out, err := exec.Command("repquota", "-P", "-n", "-v", mnt).Output()
	must(t, err)
	var found []string
	for line := range strings.Lines(string(out)) {
		f := strings.Fields(line) // Format: #77 -- used soft hard inodes soft hard
		if len(f) == 8 && f[0] != "#0" && strings.HasPrefix(f[0], "#") && (f[2] != "0" || f[4] != "0" || f[5] != "0") {
			found = append(found, strings.TrimSpace(line))
		}
	}
	return found
}

// tryWriteFile writes a file and reports whether there was enough space for it.
func tryWriteFile(t *testing.T, path string, size int64) bool {
	t.Helper()
	err := os.WriteFile(path, make([]byte, size), 0o644)
	if errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.ENOSPC) {
		must(t, os.Remove(path))
		return false
	}
	must(t, err)
	return true
}

// TestLabQuota checks that the kernel enforces a replica's size after a create, resize,
// revert and clone.
func TestLabQuota(t *testing.T) {
	withQuotas(t, func(t *testing.T, mnt string) {
		ctx := t.Context()
		p, err := dir.Open(ctx, dir.Config{Path: filepath.Join(mnt, "pool"), PoolID: poolID})
		must(t, err)
		defer func() { must(t, p.Close()) }()
		info, err := p.Info(ctx)
		must(t, err)
		if info.Enforcement != drivers.EnforcedByFileSystem {
			t.Fatalf("Info: %+v; want sizes enforced by the file system", info)
		}
		checkFits := func(when, path string, size int64, want bool) {
			t.Helper()
			if got := tryWriteFile(t, path, size); got != want {
				t.Errorf("%s: write of %d bytes to %s succeeded: %t, want %t", when, size, path, got, want)
			}
		}
		r1, err := p.Create(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 8 * mib})
		must(t, err)
		checkFits("created", r1.Root+"/half", 5*mib, true)
		checkFits("created", r1.Root+"/beyond", 5*mib, false)
		checkFits("created, an upload", r1.Staging+"/beyond", 5*mib, false)
		checkFits("created, an upload", r1.Staging+"/upload", mib, true)
		must(t, os.Rename(r1.Staging+"/upload", r1.Root+"/upload"))

		checkErrorIs(t, "shrink below the used size", p.Resize(ctx, "r1", 1, 4*mib), cairn.ErrDataLoss)
		must(t, p.Resize(ctx, "r1", 1, 7*mib))
		checkFits("shrunk", r1.Root+"/beyond", 2*mib, false)

		used, err := p.Usage(ctx, "r1")
		must(t, err)
		for _, snap := range []cairn.SnapshotID{"s1", "s2"} {
			_, err = p.CreateSnapshot(ctx, "r1", 1, snap)
			must(t, err)
		}
		if now, err := p.Usage(ctx, "r1"); err != nil || now != used || used < 6*mib || used > 7*mib {
			t.Errorf("usage with two snapshots: %d, %v; want %d as before, a little over 6 MiB", now, err, used)
		}
		// During the revert, the old and the new data together exceed the size.
		must(t, p.Revert(ctx, "r1", 1, "s1"))
		checkFits("reverted", r1.Root+"/beyond", 2*mib, false)
		must(t, p.Resize(ctx, "r1", 1, 12*mib))
		checkFits("grown", r1.Root+"/more", 5*mib, true)
		checkFits("grown", r1.Root+"/beyond", 2*mib, false)

		r2, err := p.Clone(ctx, drivers.CreateSpec{ID: "r2", Epoch: 1, Size: 8 * mib}, "r1", "s1")
		must(t, err)
		checkFits("cloned", r2.Root+"/beyond", 3*mib, false)
		checkFits("cloned", r2.Root+"/within", mib, true)

		for _, snap := range []cairn.SnapshotID{"s1", "s2"} {
			must(t, p.DeleteSnapshot(ctx, "r1", 1, snap))
		}
		must(t, p.Delete(ctx, "r1", 1))
		must(t, p.Delete(ctx, "r2", 1))
		left := listUsedQuotaProjects(t, mnt)
		// XFS frees deleted files in the background, and counts them until then.
		for start := time.Now(); len(left) > 0 && time.Since(start) < time.Minute; {
			left = listUsedQuotaProjects(t, mnt)
		}
		if len(left) > 0 {
			t.Errorf("projects after deleting the last replica = %q, want none", left)
		}
	})
}

// TestLabAdoptedDataCountsAgainstQuota checks that adopted data counts against the quota, also
// after renames, and that a release removes the quota.
func TestLabAdoptedDataCountsAgainstQuota(t *testing.T) {
	withQuotas(t, func(t *testing.T, mnt string) {
		ctx := t.Context()
		path := filepath.Join(mnt, "pool")
		p, err := dir.Open(ctx, dir.Config{Path: path, PoolID: poolID})
		must(t, err)
		defer func() { must(t, p.Close()) }()
		theirs := filepath.Join(path, "theirs")
		must(t, os.MkdirAll(theirs+"/sub", 0o755))
		tryWriteFile(t, theirs+"/sub/half", 5*mib)
		r1, err := p.Adopt(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 8 * mib}, "theirs")
		must(t, err)
		if tryWriteFile(t, r1.Root+"/sub/beyond", 5*mib) {
			t.Error("adopted data grew beyond its size")
		}
		must(t, os.Rename(r1.Root+"/sub/half", r1.Staging+"/half"))
		must(t, os.Rename(r1.Staging+"/half", r1.Root+"/half"))
		must(t, p.Release(ctx, "r1", 1, "theirs"))
		if !tryWriteFile(t, theirs+"/sub/beyond", 5*mib) {
			t.Error("released data still has a limit")
		}
		if left := listUsedQuotaProjects(t, mnt); len(left) > 0 {
			t.Errorf("after the release: %q", left)
		}

		must(t, runCommand("chattr", "-p", "77", "+P", theirs))
		_, err = p.Adopt(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib}, "theirs")
		checkErrorIs(t, "Adopt of a directory with a project of its own", err, cairn.ErrPrecondition)
	})
}

// TestLabQuotaSkipsUsedProject checks that a replica never gets a quota project ID that other files
// already use.
func TestLabQuotaSkipsUsedProject(t *testing.T) {
	withQuotas(t, func(t *testing.T, mnt string) {
		p, err := dir.Open(t.Context(), dir.Config{Path: filepath.Join(mnt, "pool"), PoolID: poolID})
		must(t, err)
		defer func() { must(t, p.Close()) }()
		taken, _, err := dir.QuotaProjectOf(createReplica(t, p, "r1").Root)
		must(t, err)
		must(t, p.Delete(t.Context(), "r1", 1))
		other := filepath.Join(mnt, "other")
		must(t, os.Mkdir(other, 0o755))
		must(t, runCommand("chattr", "-p", fmt.Sprint(taken), other))
		now, _, err := dir.QuotaProjectOf(createReplica(t, p, "r1").Root)
		must(t, err)
		if now == 0 || now == taken {
			t.Errorf("project of r1: %d; other files use %d", now, taken)
		}
	})
}

// TestLabQuotaAppliesToExistingReplicas checks that a replica created without quotas gets its limit
// when the pool is opened with them.
func TestLabQuotaAppliesToExistingReplicas(t *testing.T) {
	for name, mkfs := range quotaDisks {
		t.Run(name, func(t *testing.T) {
			withMountNamespace(t, func(t *testing.T) {
				disk := newLoopDisk(t, inMemoryDir(t), mkfs...)
				unmount := disk.mount(t, "rw")
				s := quotaStorage{storage{drivertest.Folder{Path: filepath.Join(disk.dir, "pool")}}}
				p, err := s.Open(t.Context(), nil)
				must(t, err)
				checkExporterEnforcesSizes(t, p, "not by quotas")
				object := createReplica(t, p.(*dir.Pool), "r1")
				must(t, drivertest.Tree{}.Fill(object.Root, "one"))
				must(t, s.Close(p))
				unmount()

				disk.mount(t, "prjquota")
				p, err = s.Open(t.Context(), nil)
				must(t, err)
				defer func() { must(t, s.Close(p)) }()
				seen, err := drivertest.Observe(t.Context(), p, s, drivertest.Tree{})
				must(t, err)
				if len(seen.Objects) != 1 || !seen.Objects[0].Ready || len(seen.Debris) > 0 {
					t.Errorf("opened with quotas: %v", seen)
				}
			}, dropSysResource...)
		})
	}
}

// TestLabQuotaDetectsBypassCapability checks that the pool does not claim quota enforcement on ext4
// when the process has CAP_SYS_RESOURCE, which lets it exceed quotas.
func TestLabQuotaDetectsBypassCapability(t *testing.T) {
	withMountNamespace(t, func(t *testing.T) {
		disk := newLoopDisk(t, inMemoryDir(t), quotaDisks["ext4"]...)
		disk.mount(t, "prjquota")
		p, err := dir.Open(t.Context(), dir.Config{Path: filepath.Join(disk.dir, "pool"), PoolID: poolID})
		must(t, err)
		defer func() { must(t, p.Close()) }()
		checkExporterEnforcesSizes(t, p, "CAP_SYS_RESOURCE")
		createReplica(t, p, "r1")
		if left := listUsedQuotaProjects(t, disk.dir); len(left) > 0 {
			t.Errorf("projects: %q; want none", left)
		}
	})
}

// checkExporterEnforcesSizes checks that the pool leaves size enforcement to the exporter, and
// gives the reason in a note.
func checkExporterEnforcesSizes(t *testing.T, p drivers.Pool, why string) {
	t.Helper()
	info, err := p.Info(t.Context())
	must(t, err)
	if info.Enforcement != drivers.EnforcedByExporter || !strings.Contains(strings.Join(info.Notes, "\n"), why) {
		t.Errorf("Info: %+v; want sizes enforced by the exporter, and %q in a note", info, why)
	}
}
