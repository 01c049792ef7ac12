package lvm_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// runAsRootOrSkip runs a program as root. It skips the test if the program is missing or the user
// is not root.
func runAsRootOrSkip(t *testing.T, name string, args ...string) string {
	t.Helper()
	if _, err := exec.LookPath(name); err != nil || os.Geteuid() != 0 {
		t.Skipf("needs root and %s", name)
	}
	result, err := tool.NewMachine().Run(context.WithoutCancel(t.Context()), tool.Cmd{Name: name, Args: args})
	must(t, err)
	return strings.TrimSpace(string(result.Stdout))
}

func createSparseFile(t *testing.T, size int64) string {
	file := filepath.Join(t.TempDir(), "disk")
	must(t, errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, size)))
	return file
}

func attachLoopDevice(t *testing.T, file, sectorSize string) string {
	if _, err := os.Stat("/dev/loop-control"); err != nil {
		t.Skip(err)
	}
	device := runAsRootOrSkip(t, "losetup", "--find", "--show", "--sector-size", sectorSize, file)
	t.Cleanup(func() { runAsRootOrSkip(t, "losetup", "--detach", device) })
	return device
}

// privateLVM runs the real LVM with its own directory in place of /etc/lvm, and without the device
// mapper.
type privateLVM struct {
	lvm.Runner
	dir string
}

func (r privateLVM) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if c.Name == "modprobe" {
		return tool.Result{}, errors.New("the test does not load kernel modules")
	}
	c.Name, c.Args = "env", slices.Concat([]string{"LVM_SYSTEM_DIR=" + r.dir, c.Name}, c.Args)
	return r.Runner.Run(ctx, c)
}

// TestNativeVGMetadataWarnsAndIsNotArchived checks with the real LVM that the driver's changes are
// not archived, and that the pool warns before the metadata area is full.
func TestNativeVGMetadataWarnsAndIsNotArchived(t *testing.T) {
	if _, err := exec.LookPath("vgcreate"); err != nil {
		t.Skip(err)
	}
	dir := t.TempDir()
	must(t, os.WriteFile(filepath.Join(dir, "lvm.conf"), []byte("global { activation=0 }\n"), 0o600))
	m := machine{Runner: privateLVM{tool.NewMachine(), dir}, group: fmt.Sprint("cairn-test-", os.Getpid()), disk: attachLoopDevice(t, createSparseFile(t, gib), "512")}
	_, err := m.runLVM("vgcreate", "--setautoactivation", "n", m.group, m.disk)
	must(t, err)
	archives := func() int {
		files, err := filepath.Glob(filepath.Join(dir, "archive", "*"))
		must(t, err)
		return len(files)
	}
	before := archives()
	p, err := lvm.OpenThick(t.Context(), storage{m}.poolConfig(nil)) // Opening the pool tags the volume group.
	must(t, err)
	if added := archives() - before; added != 0 {
		t.Errorf("the driver's change added %d archives", added)
	}
	// Each round fills 29% of the usable metadata area.
	for round, wantWarning := range []bool{false, false, true} {
		args := []string{m.group}
		for i := range 150 {
			args = append(args, "--addtag", fmt.Sprintf("%d-%01000d", round, i))
		}
		_, err := m.runLVM("vgchange", args...)
		must(t, err)
		info, err := p.Info(t.Context())
		must(t, err)
		if hasWarning(info, "--metadatasize") != wantWarning {
			t.Errorf("round %d: notes %q; want a warning: %t", round, info.Notes, wantWarning)
		}
	}
	if archives() == before {
		t.Error("LVM did not archive the test's own changes either, so the test shows nothing")
	}
}

// TestNativeFileSystemMountsOn4KSectors checks that a file system created on 512-byte sectors
// mounts on 4096-byte ones.
func TestNativeFileSystemMountsOn4KSectors(t *testing.T) {
	known, err := os.ReadFile("/proc/filesystems")
	must(t, err)
	for _, fileSystem := range lvm.FileSystems() {
		t.Run(fileSystem, func(t *testing.T) {
			if !strings.Contains(string(known), fileSystem) {
				t.Skipf("the kernel has no %s", fileSystem)
			}
			file, mkfs, root := createSparseFile(t, 300<<20), lvm.MkfsCommand(fileSystem), t.TempDir()
			runAsRootOrSkip(t, mkfs[0], append(mkfs[1:], attachLoopDevice(t, file, "512"))...)
			runAsRootOrSkip(t, "mount", "-t", fileSystem, attachLoopDevice(t, file, "4096"), root)
			runAsRootOrSkip(t, "umount", root)
		})
	}
}

// TestNativeOutdatedCopyOfDiskIsNotUsed copies the disk of a volume group, with the real LVM.
func TestNativeOutdatedCopyOfDiskIsNotUsed(t *testing.T) {
	if _, err := exec.LookPath("vgcreate"); err != nil {
		t.Skip(err)
	}
	dir, dataDir, current := t.TempDir(), t.TempDir(), createSparseFile(t, 16<<20)
	must(t, os.WriteFile(filepath.Join(dir, "lvm.conf"), []byte("global { activation=0 }\n"), 0o600))
	m := machine{Runner: privateLVM{tool.NewMachine(), dir}, group: fmt.Sprint("cairn-copy-", os.Getpid()), disk: attachLoopDevice(t, current, "512")}
	_, err := m.runLVM("vgcreate", "--setautoactivation", "n", m.group, m.disk)
	must(t, err)
	startAndStop := func(m machine) (missing error) {
		open := func(ctx context.Context, _ cairn.PoolID, _ bool) (drivers.Pool, error) {
			return lvm.OpenThick(ctx, storage{m}.poolConfig(nil))
		}
		set, err := pools.Open(t.Context(), "n1", dataDir, []pools.Config{{Name: "data", Open: open}}, slog.New(slog.DiscardHandler))
		must(t, err)
		defer func() { must(t, set.Close()) }()
		return set[0].MissingDiskError()
	}
	must(t, startAndStop(m))
	data, err := os.ReadFile(current)
	must(t, errors.Join(err, os.WriteFile(current+".copy", data, 0o600), startAndStop(m)))
	outdated := m
	outdated.disk = attachLoopDevice(t, current+".copy", "512")
	if err := startAndStop(outdated); err == nil || !strings.Contains(err.Error(), "has an outdated copy of the disk, from 2") {
		t.Errorf("the copy: %v; want it to be missing", err)
	}
	must(t, startAndStop(m))
	if tags, err := m.runLVM("vgs", "--noheadings", "-o", "vg_tags", m.group); err != nil || strings.Count(tags, "cairn.used=") != 1 {
		t.Errorf("tags: %q, %v; want one time", tags, err)
	}
}
