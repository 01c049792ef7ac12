package suite

import "testing"

// benchEncryption compares an encrypted volume with a plain one on the same servers.
func (r *report) benchEncryption(b *testing.B) {
	fs := ext4Disk()
	plain := startCairnSystem(b, fs, cairnBinary(b), "")
	encrypted := cairnSystem{plain.Cluster, "encrypted"}
	plain.with(b).runCLI("type", "create", encrypted.typeName, "--format", "block", "--spec", "encrypted=true",
		"--spec", "replication_type=sync", "--spec", "default_replicas=3", "--spec", "failover=auto", "--spec", "snapshot_support=true")
	c := contest{report: r, cairn: encrypted, fs: fs, setup: fs.description, rounds: roundsFromEnv(b, "CAIRN_BENCH_ROUNDS", 5), seconds: sizeFromEnv(b, "CAIRN_BENCH_SECONDS", 1, 10)}
	volumes := map[*contestant]blockVolume{}
	for _, one := range []*contestant{{blockSystem: encrypted, name: "Cairn"}, {blockSystem: plain, name: "no encryption"}} {
		one.volumes = map[string]blockVolume{}
		volume := one.fullVolume(b, uniqueName(), mirroredSizeMiB)
		one.takeSnapshot(b, volume.name)
		runFio(b, volume.fio, fillOptions) // Otherwise the first turns would pay for the snapshot.
		c.contestants, volumes[one] = append(c.contestants, one), volume
	}
	for _, job := range []struct {
		name, title, options string
		goal                 float64
	}{
		{"read-32", "4 KiB read, depth 32", "--rw=randread --norandommap --bs=4k --iodepth=32", 0.9},
		{"flush-32", "4 KiB write with flush, depth 32", "--rw=randwrite --norandommap --bs=4k --iodepth=32 --fsync=1", 0.9},
		{"large-read", "1 MiB read, depth 4", "--rw=read --bs=1m --iodepth=4", 0.85},
		{"large-write", "1 MiB write, depth 4", "--rw=write --bs=1m --iodepth=4 --fsync=256 --end_fsync=1", 0.85},
	} {
		b.Run(job.name, func(b *testing.B) {
			c.compare(b, blockJob{
				title: "encrypted, " + job.title, goal: goalAtLeast(job.goal), run: c.newFioRun(b, "--time_based "+job.options),
				prepare: func(one *contestant) blockVolume { return volumes[one] },
			})
		})
	}
}
