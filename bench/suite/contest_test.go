package suite

import (
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// blockSystem is a storage system whose volumes have three replicas.
type blockSystem interface {
	createVolume(b *testing.B, name string, sizeMiB int) blockVolume
	takeSnapshot(b *testing.B, volume string)
	// awaitReplicas waits until all replicas are in sync, and reports whether one was not.
	awaitReplicas(b *testing.B, volume string) (wasDegraded bool)
}

// blockVolume tells clients how to open a volume.
type blockVolume struct {
	name      string
	location  *url.URL // only for Cairn
	fio, qemu []string // arguments of fio and of qemu-nbd
}

type contestant struct {
	blockSystem
	name    string
	memory  *memoryGroup // nil without a limit
	volumes map[string]blockVolume
}

// fullVolume returns a volume that has been filled, and then aged by scattered writes. It creates
// it on first use.
func (c *contestant) fullVolume(b *testing.B, name string, sizeMiB int) blockVolume {
	b.Helper()
	if _, exists := c.volumes[name]; !exists {
		volume := c.createVolume(b, name, sizeMiB)
		runFio(b, volume.fio, fillOptions)
		runFio(b, volume.fio, ageOptions)
		c.awaitReplicas(b, name)
		c.volumes[name] = volume
	}
	return c.volumes[name]
}

// contest compares Cairn with a peer, and optionally with another Cairn binary.
type contest struct {
	*report
	cairn           cairnSystem
	contestants     []*contestant // Cairn first, then the peer
	fs              fileSystem
	setup           string // describes the disks and the peer
	rounds, seconds int
	turnMiB         int // if set, ends the turns of Cairn instead of the time
}

// startContest starts all systems. Unless memoryMiB is 0, each runs in a cgroup of its own.
func (r *report) startContest(b *testing.B, fs fileSystem, memoryMiB int) contest {
	b.Helper()
	if _, err := exec.LookPath("ceph-osd"); err != nil {
		b.Skip("needs the packages ceph-mon, ceph-osd and ceph-common")
	}
	c := contest{report: r, fs: fs, setup: describeSetup(b, fs), rounds: roundsFromEnv(b, "CAIRN_BENCH_ROUNDS", 3), seconds: sizeFromEnv(b, "CAIRN_BENCH_SECONDS", 1, 10)}
	add := func(name string, start func(launcher string) blockSystem) {
		one, launcher := &contestant{name: name, volumes: map[string]blockVolume{}}, ""
		if memoryMiB > 0 {
			one.memory = createMemoryGroup(b)
			launcher = one.memory.launcher
		}
		one.blockSystem = start(launcher)
		c.contestants = append(c.contestants, one)
	}
	add("Cairn", func(launcher string) blockSystem {
		c.cairn = startCairnSystem(b, fs, cairnBinary(b), launcher)
		return c.cairn
	})
	add("Ceph RBD", func(launcher string) blockSystem { return startCeph(b, fs, launcher, memoryMiB) })
	if other := os.Getenv("CAIRN_BENCH_OTHER"); other != "" {
		add("the other binary", func(launcher string) blockSystem { return startCairnSystem(b, fs, other, launcher) })
	}
	return c
}

func roundsFromEnv(b *testing.B, name string, full int) int {
	b.Helper()
	n := sizeFromEnv(b, name, 1, full)
	if n%2 == 0 {
		b.Fatalf("%s: want an odd number, so that one round is the median", name)
	}
	return n
}

// turnMiBFromEnv returns how much hosts write in a turn. The default is three times the largest
// write log of a replica, so that a rate includes the work that the log defers.
func turnMiBFromEnv(b *testing.B) int { return sizeFromEnv(b, "CAIRN_BENCH_TURN_MIB", 1, 96) }

// blockSample is the result of one turn.
type blockSample struct {
	sample
	flushP99 time.Duration // 0 without flushes
}

func formatBlockSamples(samples []blockSample) string {
	medianOf := func(figure func(blockSample) float64) string {
		return formatMeasurement(median(mapToFloats(samples, figure)))
	}
	text := fmt.Sprintf("%s/s, p99 %s ms",
		medianOf(func(s blockSample) float64 { return s.perSecond }), medianOf(func(s blockSample) float64 { return toMilliseconds(s.p99) }))
	if flush := medianOf(func(s blockSample) float64 { return toMilliseconds(s.flushP99) }); flush != "0" {
		text += " (flush " + flush + " ms)"
	}
	return text
}

// blockJob is a workload that all contestants run.
type blockJob struct {
	title, note string
	goal        goal
	// prepare returns the volume for one turn, and run measures the turn.
	prepare func(*contestant) blockVolume
	run     func(*contestant, blockVolume) blockSample
	// probeDisk, if set, measures the limit of the disk. The goal then refers to that limit.
	probeDisk func() blockSample
}

// compare runs a job in turns, and adds its rows to the report.
func (c contest) compare(b *testing.B, job blockJob) {
	b.Helper()
	samples := make([][]blockSample, len(c.contestants))
	var disk []blockSample
	for round := range c.rounds {
		for turn := range c.contestants {
			i := (round + turn) % len(c.contestants)
			one := c.contestants[i]
			volume := job.prepare(one)
			syscall.Sync() // No system must wait for another's dirty pages.
			samples[i] = append(samples[i], job.run(one, volume))
			if one.awaitReplicas(b, volume.name) {
				job.note += fmt.Sprintf("; **%s ended round %d %s**", one.name, round+1, lostReplica)
			}
		}
		if job.probeDisk != nil {
			syscall.Sync()
			disk = append(disk, job.probeDisk())
		}
	}
	turns := fmt.Sprintf("%d × %d s", c.rounds, c.seconds)
	if c.turnMiB > 0 {
		turns = fmt.Sprintf("%d × %d MiB (Ceph: %d s)", c.rounds, c.turnMiB, c.seconds)
	}
	newRow := func(peer string, theirs []blockSample, goal goal) row {
		one := row{
			title: "synchronous volume, " + job.title + c.fs.titleSuffix + ": rate against " + peer, unit: "×", goal: goal, missAnchor: mirrorsAnchor,
			detail: fmt.Sprintf("%s; %s: %s; %s%s; %s", formatBlockSamples(samples[0]), peer, formatBlockSamples(theirs), turns, job.note, c.setup),
		}
		for i, ours := range samples[0] {
			one.figures = append(one.figures, ours.perSecond/theirs[i].perSecond)
		}
		return one
	}
	if disk != nil {
		c.addRow(newRow("three copies on the bare disk", disk, job.goal))
		job.goal = goal{}
	}
	c.addRow(newRow(c.contestants[1].name, samples[1], job.goal))
	if len(samples) > 2 {
		fmt.Println(newRow(c.contestants[2].name, samples[2], goal{})) // Readers of the page lack that binary.
	}
	if dir := os.Getenv("CAIRN_BENCH_PROFILE"); dir != "" {
		c.profile(b, job, filepath.Join(dir, filepath.Base(filepath.Dir(b.Name())), filepath.Base(b.Name())+".perf"))
	}
}

// profile records Cairn's servers during one more turn, which does not count.
func (c contest) profile(b *testing.B, job blockJob, path string) {
	b.Helper()
	mustSucceed(b, os.MkdirAll(filepath.Dir(path), 0o755))
	var pids []string
	for _, server := range c.cairn.Servers() {
		pids = append(pids, fmt.Sprint(server.Pid()))
	}
	volume := job.prepare(c.contestants[0])
	syscall.Sync()
	// perf is recording when cat echoes a line, and stops at the end of the input.
	perf := exec.CommandContext(b.Context(), "perf", "record", "-gN", "-F", "999", "-o", path, "-p", strings.Join(pids, ","), "--", "cat")
	perf.Stderr = os.Stderr
	input, err := perf.StdinPipe()
	mustSucceed(b, err)
	output, err := perf.StdoutPipe()
	mustSucceed(b, err)
	mustSucceed(b, perf.Start())
	_, err = fmt.Fprintln(input)
	mustSucceed(b, err)
	_, err = output.Read(make([]byte, 1))
	mustSucceed(b, err)
	job.run(c.contestants[0], volume)
	mustSucceed(b, input.Close())
	mustSucceed(b, perf.Wait())
}

// cairnSystem implements blockSystem.
type cairnSystem struct {
	*local.Cluster
	typeName string // of its volumes
}

func startCairnSystem(b *testing.B, fs fileSystem, executable, launcher string) cairnSystem {
	b.Helper()
	return cairnSystem{startConfiguredServers(b, 3, local.Config{Executable: executable, Launcher: launcher, OverSubscriptionPercent: 10000}, fs.mountPool).Cluster, cairn.MirroredType}
}

func (c cairnSystem) with(b *testing.B) *processCluster {
	return &processCluster{Cluster: c.Cluster, b: b}
}

func (c cairnSystem) createVolume(b *testing.B, name string, sizeMiB int) blockVolume {
	location := c.with(b).attachMirrored(name, c.typeName, sizeMiB)
	c.with(b).awaitReplicasInSync("volume/" + name)
	ca, err := c.CA()
	mustSucceed(b, err)
	dir := c.Servers()[0].Dir
	mustSucceed(b, os.WriteFile(filepath.Join(dir, "ca-cert.pem"), ca, 0o600))
	return blockVolume{
		name: name, location: location,
		// fio accepts no path to the CA.
		fio: []string{"--ioengine=nbd", "--uri=" + location.String() + "?tls-verify-peer=false", fioSize(sizeMiB)},
		qemu: []string{
			"--object", "tls-creds-x509,id=tls,endpoint=client,dir=" + dir,
			"--image-opts", fmt.Sprintf("driver=nbd,host=%s,port=%s,export=%s,tls-creds=tls", location.Hostname(), location.Port(), location.Path[1:]),
		},
	}
}

func (c cairnSystem) takeSnapshot(b *testing.B, volume string) {
	c.with(b).runCLI("snapshot", "create", "volume/"+volume, uniqueName())
}

func (c cairnSystem) awaitReplicas(b *testing.B, volume string) bool {
	response, err := c.with(b).leaderClient().Shares().GetShare(b.Context(), &cairnv1.GetShareRequest{Share: "volume/" + volume})
	mustSucceed(b, err)
	c.with(b).awaitReplicasInSync("volume/" + volume)
	isMissing := slices.ContainsFunc(response.GetShare().GetReplicas(), func(r *cairnv1.Replica) bool { return r.GetState() == "out_of_sync" })
	if isMissing {
		b.Logf("%s", c.with(b).runCLI("events")) // They name the reason.
	}
	return isMissing
}

func uniqueName() string { return fmt.Sprint("at-", time.Now().UnixNano()) }
