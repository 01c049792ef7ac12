package suite

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/chaos/network"
	"github.com/cairn-storage/cairn/internal/fileserver/volumefs"
	"github.com/cairn-storage/cairn/internal/testkit/busyclient"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	mirroredShareRow = "mirrored NFS share, "
	lockedFile       = "locked"
	sharesAnchor     = "mirrored-shares"
)

func (r *report) benchMirroredShares(b *testing.B) {
	if err := volumefs.CheckMachine(); err != nil {
		b.Skip(err)
	}
	if _, err := exec.LookPath("ganesha.nfsd"); err != nil {
		b.Skip("needs the package nfs-ganesha-vfs")
	}
	r.runInNamespaces(b, "pause", (*report).benchSharePauses)
	if err := busyclient.CheckMachine(); err == nil {
		r.runInNamespaces(b, "programs", (*report).benchProgramPauses)
	} else {
		b.Run("programs", func(b *testing.B) { b.Skip(err) })
	}
	runOnDisks := func(name, program, packages string, benchmark func(*testing.B, fileSystem, string), disks ...fileSystem) {
		for _, fs := range disks {
			row := name + "-" + fs.name
			if fs.isSlow {
				row = name + "-slow"
			}
			if _, err := exec.LookPath(program); err != nil {
				b.Run(row, func(b *testing.B) { b.Skip("needs the packages " + packages) })
				continue
			}
			r.runInNamespaces(b, row, func(_ *report, b *testing.B, executable string) { benchmark(b, fs, executable) })
		}
	}
	runOnDisks("files", "ceph-mds", "ceph-mon, ceph-osd, ceph-common, ceph-mds and nfs-ganesha-ceph", r.benchSmallFiles, ext4Disk(), xfsDisk())
	runOnDisks("smb", "smbd", "samba and smbclient", r.benchSMBCopies, ext4Disk(), xfsDisk(), slowDisk())
	r.runInNamespaces(b, "large", (*report).benchLargeFile)
	r.runInNamespaces(b, "fleet", (*report).benchManyMirroredShares)
}

// shareCluster has servers with Ganesha, each in its own network namespace.
type shareCluster struct {
	*processCluster
	ctx    context.Context // limits the calls of clients, which otherwise retry forever
	rounds int
	wires  *network.Network
}

func startShareCluster(b *testing.B, fs fileSystem, executable string, servers int, extraConfig string) shareCluster {
	b.Helper()
	wires, err := network.New(b.Context(), servers)
	mustSucceed(b, err)
	mustSucceed(b, wires.CreateClientNetwork(b.Context(), servers))
	executable, err = network.Wrap(executable, b.TempDir(), "cairn-in-network")
	mustSucceed(b, err)
	s := startConfiguredServers(b, servers, local.Config{
		Executable: executable, PoolDriver: "dir", OverSubscriptionPercent: 10000, NBDHost: "0.0.0.0", ExtraConfig: extraConfig,
		Base: netip.MustParseAddr(network.Base), Clients: netip.MustParseAddr(network.ClientBase),
	}, fs.mountPool)
	s.runCLI("address-range", "add", "lan", "10.78.0.20-10.78.0.250"+network.ClientBits)
	ctx, cancel := context.WithTimeout(b.Context(), 20*time.Minute)
	b.Cleanup(cancel)
	return shareCluster{s, ctx, roundsFromEnv(b, "CAIRN_BENCH_ROUNDS", rounds), wires}
}

// mountNewShare creates a share whose primary is on the first server.
func (c shareCluster) mountNewShare(name string, sizeMiB int) *nfsclient.Client {
	c.b.Helper()
	c.runCLI("share", "create", name, "--type", cairn.MirroredShareType, "--proto", "nfs", "--size", fmt.Sprint(sizeMiB, "MiB"))
	c.runCLI("access", "allow", name, "ip", network.ClientGate, "rw")
	if active, _ := c.awaitReplicasInSync(name); active != c.Servers()[0] {
		verb := "move"
		if slices.ContainsFunc(c.getShare(name).GetReplicas(), func(r *cairnv1.Replica) bool { return r.GetNode() == c.Servers()[0].Name }) {
			verb = "promote"
		}
		c.runCLI("share", verb, name, "--to", c.Servers()[0].Name)
		c.awaitReplicasInSync(name)
	}
	host, path, _ := strings.Cut(c.getShare(name).GetLocations()[0].GetUrl(), ":")
	return c.mount(host, path)
}

func (c shareCluster) getShare(name string) *cairnv1.Share {
	c.b.Helper()
	response, err := c.leaderClient().Shares().GetShare(c.ctx, &cairnv1.GetShareRequest{Share: name})
	c.mustSucceed(err)
	return response.GetShare()
}

func (c shareCluster) mount(host, path string) *nfsclient.Client {
	c.b.Helper()
	client, err := nfsclient.Mount(c.ctx, nfsclient.Config{Address: net.JoinHostPort(host, "2049"), Path: path, Name: uniqueName()})
	c.mustSucceed(err)
	return client
}

func (c shareCluster) lockFile(client *nfsclient.Client) *nfsclient.File {
	c.b.Helper()
	file, err := client.Open(c.ctx, lockedFile)
	c.mustSucceed(err)
	c.mustSucceed(file.Lock(c.ctx))
	c.mustSucceed(file.WriteAt(c.ctx, randomData(4096), 0))
	return file
}

// expectLocked opens the locked file again, which waits for the end of the grace period.
func (c shareCluster) expectLocked(client *nfsclient.Client) {
	c.b.Helper()
	rival, err := client.Open(c.ctx, lockedFile)
	c.mustSucceed(err)
	if err := rival.Lock(c.ctx); !errors.Is(err, nfsclient.ErrLocked) {
		c.b.Fatalf("a second owner locks the file: %v", err)
	}
	c.mustSucceed(rival.Close(c.ctx))
}

// longestStableWrite returns the seconds of the slowest write, up to the first one after action.
func (c shareCluster) longestStableWrite(file *nfsclient.File, action func()) float64 {
	c.b.Helper()
	var writer errgroup.Group
	var isOver atomic.Bool
	var longest time.Duration
	writer.Go(func() (err error) {
		for data, isLast := randomData(4096), false; err == nil && !isLast; local.Pause(c.ctx, 5*time.Millisecond) {
			began := time.Now()
			isLast = isOver.Load()
			err = file.WriteAt(c.ctx, data, 0)
			longest = max(longest, time.Since(began))
		}
		return err
	})
	action()
	isOver.Store(true)
	c.mustSucceed(writer.Wait())
	return longest.Seconds()
}

// benchSharePauses measures how long a client with a lock waits when its share changes nodes.
func (r *report) benchSharePauses(b *testing.B, executable string) {
	c := startShareCluster(b, ext4Disk(), executable, 4, "")
	client := c.mountNewShare("bench", 1024)
	file := c.lockFile(client)
	killed := row{title: mirroredShareRow + "longest write of a client with a lock while the node is killed", unit: "s", goal: goalAtMost(8)}
	promoted := row{title: mirroredShareRow + "longest write of a client with a lock during a planned promotion", unit: "s", goal: goalAtMost(2)}
	moved := row{title: mirroredShareRow + "longest write of that client during a move", unit: "s", goal: goalAtMost(2)}
	var opened []float64
	leaders := 0
	for range c.rounds {
		old, _ := c.awaitReplicasInSync("bench")
		if leader, err := c.Leader(c.ctx); err == nil && leader == old {
			leaders++
		}
		began := time.Now()
		killed.figures = append(killed.figures, c.longestStableWrite(file, func() { c.mustSucceed(old.Kill()) }))
		c.expectLocked(client)
		opened = append(opened, time.Since(began).Seconds())
		c.mustSucceed(c.Revive(c.ctx, old))
	}
	killed.detail = fmt.Sprintf("a new open after %s s; the node was also the leader in %d of %d rounds", formatMeasurement(median(opened)), leaders, c.rounds)
	for range c.rounds {
		for _, planned := range []struct {
			row     *row
			command string
		}{{&promoted, "promote"}, {&moved, "move"}} {
			old, _ := c.awaitReplicasInSync("bench")
			planned.row.figures = append(planned.row.figures, c.longestStableWrite(file, func() { c.runCLI("share", planned.command, "bench") }))
			if active, _ := c.awaitReplicasInSync("bench"); active == old {
				b.Fatalf("%s: the share is still on %s", planned.command, old.Name)
			}
			c.expectLocked(client)
		}
	}
	r.addRow(killed)
	r.addRow(promoted)
	r.addRow(moved)
}

// benchSmallFiles compares the creation of durable files with CephFS behind the same NFS server.
func (r *report) benchSmallFiles(b *testing.B, fs fileSystem, executable string) {
	c, files := startShareCluster(b, fs, executable, 3, ""), sizeFromEnv(b, "CAIRN_BENCH_FILES", 16, 1000)
	startCeph(b, fs, "", 0).exportCephFS()
	clients, data := []*nfsclient.Client{c.mountNewShare("bench", 4096), c.mount("127.0.0.1", cephFSPath)}, randomData(4096)
	for _, job := range []struct {
		title   string
		writers int
		goal    float64
	}{{"1 writer", 1, 2}, {"16 writers", 16, 4}} {
		samples := make([][]sample, len(clients))
		for round := range c.rounds {
			for turn := range clients {
				i, dir := (round+turn)%len(clients), uniqueName()
				for writer := range job.writers {
					c.mustSucceed(clients[i].Mkdir(c.ctx, fmt.Sprint(dir, "-", writer)))
				}
				result, err := runLoad(c.ctx, job.writers, files, func(ctx context.Context, n int) error {
					return clients[i].WriteFile(ctx, fmt.Sprint(dir, "-", n%job.writers, "/", n), data)
				})
				c.mustSucceed(err)
				samples[i] = append(samples[i], result)
			}
		}
		one := compareRates(mirroredShareRow+"creating durable files of 4 KiB, "+job.title+fs.titleSuffix, samples[0], "CephFS", samples[1])
		one.addDetail(fmt.Sprintf("%d × %d files; %s", c.rounds, files, describeSetup(b, fs)))
		one.goal, one.missAnchor = goalAtLeast(job.goal), sharesAnchor
		r.addRow(one)
	}
}

// benchLargeFile compares the sequential writing of a new file with that of a new volume.
func (r *report) benchLargeFile(b *testing.B, executable string) {
	const depth, commitMiB = 4, 64
	c, sizeMiB := startShareCluster(b, ext4Disk(), executable, 3, ""), sizeFromEnv(b, "CAIRN_BENCH_VOLUME_MIB", commitMiB, 512)
	client, data := c.mountNewShare("bench", 1024+c.rounds*sizeMiB), randomData(mib)
	one := row{title: mirroredShareRow + "writing a large file: rate against a synchronous volume", unit: "×", goal: goalAtLeast(0.8), missAnchor: sharesAnchor}
	var ours, theirs []float64
	for i := range c.rounds {
		volume := cairnSystem{c.Cluster, cairn.MirroredType}.createVolume(b, uniqueName(), sizeMiB)
		theirs = append(theirs, runFio(b, volume.fio, fmt.Sprintf("--rw=write --bs=1m --iodepth=%d --fsync=%d --end_fsync=1", depth, commitMiB)).perSecond)
		file, err := client.Open(c.ctx, uniqueName())
		c.mustSucceed(err)
		began := time.Now()
		for start := 0; start < sizeMiB; start += commitMiB {
			_, err := runLoad(c.ctx, depth, min(commitMiB, sizeMiB-start), func(ctx context.Context, n int) error {
				return file.WriteUnstable(ctx, data, int64(start+n)*mib)
			})
			c.mustSucceed(errors.Join(err, file.Commit(c.ctx)))
		}
		ours = append(ours, float64(sizeMiB)/time.Since(began).Seconds())
		c.mustSucceed(file.Close(c.ctx))
		one.figures = append(one.figures, ours[i]/theirs[i])
	}
	one.detail = fmt.Sprintf("%.0f MiB/s; over NBD: %.0f MiB/s; %d MiB", median(ours), median(theirs), sizeMiB)
	r.addRow(one)
}

// benchManyMirroredShares kills the node that serves many shares, each with a client.
func (r *report) benchManyMirroredShares(b *testing.B, executable string) {
	c, count := startShareCluster(b, ext4Disk(), executable, 3, ""), sizeFromEnv(b, "CAIRN_BENCH_FLEET", 1, 50)
	node := c.Servers()[0]
	before := proportionalMiB(b, node)
	clients, files := make([]*nfsclient.Client, count), make([]*nfsclient.File, count)
	for i := range count {
		clients[i] = c.mountNewShare(fmt.Sprint("share-", i), 1024)
		files[i] = c.lockFile(clients[i])
	}
	for i := range count {
		if active, _ := c.awaitReplicasInSync(fmt.Sprint("share-", i)); active != node {
			b.Fatalf("share %d has failed over to %s before the kill", i, active.Name)
		}
	}
	memory := (proportionalMiB(b, node) - before) / float64(count)
	began, took := time.Now(), make([]float64, count)
	c.mustSucceed(node.Kill())
	var writers errgroup.Group
	for i, file := range files {
		writers.Go(func() error {
			err := file.WriteAt(c.ctx, randomData(4096), 0)
			took[i] = time.Since(began).Seconds()
			return err
		})
	}
	c.mustSucceed(writers.Wait())
	for _, client := range clients {
		c.expectLocked(client)
	}
	r.addRow(row{
		title: fmt.Sprintf("%skill -9 of the node of %d such shares until all clients write again", mirroredShareRow, count), figures: []float64{slices.Max(took)}, unit: "s", goal: goalAtMost(20),
		detail: fmt.Sprintf("the first after %s s, half after %s s; all kept their locks", formatMeasurement(slices.Min(took)), formatMeasurement(median(took))),
	})
	r.addRow(row{
		title: mirroredShareRow + "memory of an idle one with a client", figures: []float64{memory}, unit: "MiB", goal: goalAtMost(30),
		detail: fmt.Sprintf("proportional set size on its node, among %d", count),
	})
}

// proportionalMiB returns the memory of all processes in a server's network namespace.
func proportionalMiB(b *testing.B, server *local.Server) (total float64) {
	b.Helper()
	for pid := range strings.FieldsSeq(runProgram(b, "ip", "netns", "pids", server.Name)) {
		text, err := os.ReadFile(filepath.Join("/proc", pid, "smaps_rollup"))
		if _, rest, found := strings.Cut(string(text), "\nPss:"); err == nil && found { // A tool may have exited.
			var kiB float64
			_, err := fmt.Sscan(rest, &kiB)
			mustSucceed(b, err)
			total += kiB / 1024
		}
	}
	return total
}
