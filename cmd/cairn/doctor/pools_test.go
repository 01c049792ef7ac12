package doctor

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// createPool creates a node with a dir pool on the device.
func createPool(t *testing.T, device string) (node.Config, node.PoolConfig) {
	t.Helper()
	config := node.Config{DataDir: filepath.Join(t.TempDir(), "data")}
	pool := node.PoolConfig{Name: "data", Driver: node.DriverDir, Path: disktest.Mount(t, device)}
	id, err := cluster.Init(cluster.InitConfig{DataDir: config.DataDir, NodeName: "n1", ClusterName: "c", Hosts: []string{"127.0.0.1"}})
	if err != nil {
		t.Fatal(err)
	}
	driver, err := dir.Open(t.Context(), dir.Config{Path: pool.Path, PoolID: cairn.MakePoolID(id.Node, pool.Name), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if err := driver.Close(); err != nil {
		t.Fatal(err)
	}
	return config, pool
}

func TestNativeFindingsForAPoolsDisk(t *testing.T) {
	for name, test := range map[string]struct {
		damage func(t *testing.T, dataDir, path, device string)
		level  Level
		text   string
	}{
		"working": {func(*testing.T, string, string, string) {}, OK, "free"},
		"nearly full": {func(t *testing.T, _, path, _ string) {
			disktest.Run(t, "fallocate", "--length", "430M", filepath.Join(path, "filler"))
		}, Advice, "has only"},
		"read-only": {func(t *testing.T, _, path, _ string) {
			disktest.Run(t, "mount", "-o", "remount,ro", path)
		}, Problem, "kernel's log"},
		"dead, but cached": {func(t *testing.T, _, _, device string) {
			disktest.Run(t, "truncate", "--size", "0", disktest.Run(t, "losetup", "--noheadings", "--output", "BACK-FILE", device))
			disktest.Run(t, "losetup", "--set-capacity", device)
		}, Problem, "its disk has failed"},
		"outdated": {func(t *testing.T, dataDir, _, _ string) {
			record := filepath.Join(dataDir, "pools-last-use", "data")
			if err := errors.Join(os.Mkdir(filepath.Dir(record), 0o700), os.WriteFile(record, []byte("2027-01-01T00:00:00Z\n"), 0o600)); err != nil {
				t.Fatal(err)
			}
		}, Problem, "outdated copy"},
	} {
		t.Run(name, func(t *testing.T) {
			device := disktest.Formatted(t, "ext4")
			config, pool := createPool(t, device)
			test.damage(t, config.DataDir, pool.Path, device)
			if got := checkPool(t.Context(), config, pool); got.Level != test.level || !strings.Contains(got.Text, test.text) {
				t.Errorf("got %+v, want %s with %q", got, test.level, test.text)
			}
		})
	}
}

func TestNativeDiskThatHangsIsNotOK(t *testing.T) {
	below := disktest.Mount(t, disktest.Formatted(t, "ext4"))
	device := disktest.Device(t, below, 64<<20)
	disktest.Run(t, "mkfs.ext4", "-q", device)
	config, pool := createPool(t, device)
	// A direct read first writes the file's dirty pages, and the frozen disk blocks that.
	tag := filepath.Join(pool.Path, pooldir.PoolFile)
	disktest.Run(t, "dd", "if="+tag, "of="+tag, "conv=notrunc")
	disktest.Run(t, "fsfreeze", "--freeze", below)
	defer disktest.Run(t, "fsfreeze", "--unfreeze", below)
	if got := checkPool(t.Context(), config, pool); got.Level != Advice || !strings.Contains(got.Text, "did not answer") {
		t.Errorf("got %+v, want advice about a disk that does not answer", got)
	}
}

// A guest's disk often has a volume group with the same name as its host's.
func TestNativeLVMCheckReadsOnlyThePoolsDisks(t *testing.T) {
	const group = "cairn-doctor-test"
	disks := []string{disktest.Device(t, t.TempDir(), 16<<20), disktest.Device(t, t.TempDir(), 16<<20)}
	for _, disk := range disks {
		disktest.Run(t, "vgcreate", "--devices", disk, "--autobackup", "n", group, disk)
	}
	pool := node.PoolConfig{Name: "data", Driver: node.DriverLVM, LVM: &node.LVMConfig{VolumeGroup: group, Disks: disks[:1]}}
	if got := checkPool(t.Context(), node.Config{}, pool); got.Level != OK {
		t.Errorf("got %+v", got)
	}
}
