package suite

import (
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// benchMirroredClones measures how long it takes until a synchronous clone has three replicas in
// sync, and how much space it needs.
func (r *report) benchMirroredClones(b *testing.B) {
	if os.Getuid() != 0 {
		b.Skip("needs root, to mount file systems")
	}
	const smallMiB, largeMiB = 16, 1 << 20
	dataMiB := sizeFromEnv(b, "CAIRN_BENCH_VOLUME_MIB", 100, mirroredSizeMiB)
	for _, fs := range []fileSystem{
		xfsDisk(),
		{name: "btrfs", driver: "btrfs"},
		{name: "ext4", driver: "dir", mkfsOptions: []string{"-T", "largefile4", "-J", "size=64"}},
	} {
		b.Run(fs.name, func(b *testing.B) {
			c := startPoolCluster(b, fs, 3, int64(rounds)*largeMiB*mib/2)
			r.addRow(c.measureClones(fs, smallMiB, smallMiB))
			r.addRow(c.measureClones(fs, largeMiB, dataMiB))
		})
	}
}

func (c *poolCluster) measureClones(fs fileSystem, sizeMiB, dataMiB int) row {
	source := fmt.Sprint("source-", sizeMiB)
	host, err := c.newVolumeDialer(c.attachMirrored(source, cairn.MirroredType, sizeMiB).String())()
	c.mustSucceed(err)
	for i := range int64(dataMiB) {
		c.mustSucceed(host.Write(randomData(mib), i*mib))
	}
	c.mustSucceed(host.Close())
	c.runCLI("snapshot", "create", "volume/"+source, "base")
	c.awaitReplicasInSync("volume/" + source)
	one := row{title: fmt.Sprintf("synchronous clone on %s, %d MiB with %d MiB of data", fs.name, sizeMiB, dataMiB), unit: "s"}
	if fs.name != "ext4" {
		one.goal, one.missAnchor = goalAtMost(1), mirrorsAnchor
	}
	before, clones := c.usedBytes(), 0
	one.figures = measureRounds(func() float64 {
		clones++
		name, start := fmt.Sprint(source, "-clone-", clones), time.Now()
		c.runCLI("volume", "create", name, "--from-snapshot", source+"/base")
		c.awaitReplicasInSync("volume/" + name)
		return time.Since(start).Seconds()
	})
	one.detail = fmt.Sprintf("a clone needs %.1f MiB in each pool", float64(c.usedBytes()-before)/mib/float64(clones))
	return one
}

// usedBytes returns the usage of the first server's file system.
func (c *poolCluster) usedBytes() int64 {
	dir, err := os.Open(c.Servers()[0].PoolDir())
	c.mustSucceed(err)
	defer dir.Close()
	var stat unix.Statfs_t
	c.mustSucceed(unix.Syncfs(int(dir.Fd())))
	c.mustSucceed(unix.Fstatfs(int(dir.Fd()), &stat))
	return int64(stat.Blocks-stat.Bfree) * stat.Bsize
}
