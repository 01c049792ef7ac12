package suite

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
)

// Fields of /sys/block/DEVICE/stat. See Documentation/block/stat.rst in Linux.
const (
	statWrites, statSectorsWritten, statFlushes = 4, 6, 15
	sectorSize                                  = 512
)

func readDiskCounter(b *testing.B, device string, field int) float64 {
	b.Helper()
	stat, err := os.ReadFile(filepath.Join("/sys/block", filepath.Base(device), "stat"))
	mustSucceed(b, err)
	count, err := strconv.ParseFloat(strings.Fields(string(stat))[field], 64)
	mustSucceed(b, err)
	return count
}

// benchWriteCost counts what durable writes cost one replica's disk. It measures no time, so it also
// runs in the lab, which has ZFS and LVM.
func (r *report) benchWriteCost(b *testing.B) {
	for _, pool := range []struct {
		name, title, module string
		// create returns the pool's configuration, and a function that writes all that is cached.
		create func(b *testing.B, device string) (keys string, sync func())
	}{
		{"xfs", "XFS", "", onFileSystem(xfsDisk())},
		{"ext4", "ext4", "", onFileSystem(ext4Disk())},
		{"btrfs", "btrfs", "", onFileSystem(fileSystem{name: "btrfs", driver: "btrfs"})},
		{"zfs", "ZFS", "zfs", onZFS},
		{"lvm", "thin LVM", "dm_thin_pool", onThinLVM},
	} {
		b.Run(pool.name, func(b *testing.B) {
			if _, err := os.Stat(filepath.Join("/sys/module", pool.module)); pool.module != "" && err != nil {
				b.Skipf("needs the kernel module %s; run: make lab-bench", pool.module)
			}
			device := attachLoop(b, createImage(b, filepath.Join(b.TempDir(), "disk"), 1<<30))
			runAtCleanup(b, "losetup", "--detach", device)
			keys, sync := pool.create(b, device)
			// The volume does not fit the server's first pool.
			config := local.Config{Executable: cairnBinary(b), PoolSize: "16MiB", ExtraConfig: "[[pool]]\nname = 'measured'\n" + keys + "\n"}
			s := startConfiguredServers(b, 1, config, dirPools)
			one := s.countDurableWrites(device, sync)
			one.title = "synchronous volume, a durable 4 KiB write on " + pool.title + ": written by each replica"
			r.addRow(one)
		})
	}
}

func runAtCleanup(b *testing.B, name string, args ...string) {
	b.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
		defer cancel()
		if out, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
			b.Errorf("%s: %v\n%s", name, err, out)
		}
	})
}

func onFileSystem(fs fileSystem) func(*testing.B, string) (string, func()) {
	return func(b *testing.B, device string) (string, func()) {
		dir := b.TempDir()
		runProgram(b, "mkfs."+fs.name, append([]string{"-q", device}, fs.mkfsOptions...)...)
		runProgram(b, "mount", device, dir)
		runAtCleanup(b, "umount", dir)
		mustSucceed(b, os.Chmod(dir, 0o700))
		return fmt.Sprintf("driver = %q\npath = %q", fs.driver, dir), syscall.Sync
	}
}

func onZFS(b *testing.B, device string) (string, func()) {
	name := uniqueName()
	runProgram(b, "zpool", "create", "-o", "ashift=12", name, device)
	runAtCleanup(b, "zpool", "destroy", name)
	runProgram(b, "zfs", "create", name+"/cairn")
	return fmt.Sprintf("driver = 'zfs'\nzfs = { dataset = '%s/cairn' }", name), func() { syscall.Sync(); runProgram(b, "zpool", "sync", name) }
}

func onThinLVM(b *testing.B, device string) (string, func()) {
	name := uniqueName()
	runProgram(b, "vgcreate", name, device)
	runAtCleanup(b, "vgremove", "--force", name)
	runProgram(b, "lvcreate", "--thinpool", name+"/thin", "--size", "768m")
	return fmt.Sprintf("driver = 'lvm'\nlvm = { volume_group = %q, thin_pool = 'thin', disks = [%q] }", name, device), syscall.Sync
}

// countDurableWrites ends with a clean stop, so that the bytes include the work that the write log defers.
func (s *processCluster) countDurableWrites(device string, sync func()) row {
	const sizeMiB, writes, blockSize = 64, 2000, 4096
	b := s.b
	s.runCLI("type", "create", "single", "--format", "block", "--spec", "replication_type=sync", "--spec", "default_replicas=1", "--spec", cairn.SpecMinCopies+"=1")
	client, err := s.newVolumeDialer(s.attachMirrored("cost", "single", sizeMiB).String())()
	s.mustSucceed(err)
	defer func() { _ = client.Close() }() // All writes are durable already.
	s.mustSucceed((&volumeHost{size: sizeMiB * mib, client: client}).overwriteAll())
	sync()
	count := func(field int) (perWrite func() float64) {
		before := readDiskCounter(b, device, field)
		return func() float64 { return (readDiskCounter(b, device, field) - before) / writes }
	}
	sectors, requests, flushes := count(statSectorsWritten), count(statWrites), count(statFlushes)
	for range writes {
		s.mustSucceed(client.Write(randomData(blockSize), rand.Int64N(sizeMiB*mib/blockSize)*blockSize))
	}
	detail := fmt.Sprintf("until it is acknowledged: %.3g KiB, %.2g requests, %.2g cache flushes", sectors()*sectorSize/1024, requests()-flushes(), flushes())
	s.mustSucceed(s.Servers()[0].Stop(b.Context()))
	sync()
	return row{figures: []float64{sectors() * sectorSize / 1024}, unit: "KiB", detail: detail}
}
