package suite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// poolCluster is a cluster in which each server's pool has a file system on a loop device.
type poolCluster struct {
	*processCluster
	api     *client.Client
	devices map[*local.Server]string // such as "loop3"
}

// startPoolCluster starts n servers whose pools can hold several copies of dataSize bytes. It
// creates the types "files" and "block", which allow standbys.
func startPoolCluster(b *testing.B, fs fileSystem, n int, dataSize int64) *poolCluster {
	b.Helper()
	cluster, err := local.New(local.Config{Dir: b.TempDir(), Executable: cairnBinary(b), PoolDriver: fs.driver})
	mustSucceed(b, err)
	c := &poolCluster{processCluster: &processCluster{Cluster: cluster, b: b}, devices: make(map[*local.Server]string)}
	for range n {
		server, err := cluster.Prepare()
		mustSucceed(b, err)
		c.devices[server] = mountImage(b, fs, server.PoolDir(), 4*dataSize+8<<30)
	}
	b.Cleanup(func() { mustSucceed(b, cluster.Close()) })
	mustSucceed(b, cluster.Start(b.Context(), n))
	c.api = c.leaderClient()
	for _, format := range []string{"files", "block"} {
		_, err := c.api.Types().CreateType(b.Context(), &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{
			Name: format, Format: format, Specs: map[string]string{"snapshot_support": "true", "replication_type": "dr", replica.IntervalSpec: "1s"},
		}})
		mustSucceed(b, err)
	}
	return c
}

func runProgram(b *testing.B, name string, args ...string) string {
	b.Helper()
	out, err := exec.CommandContext(b.Context(), name, args...).CombinedOutput()
	if err != nil {
		b.Fatalf("%s: %v\n%s", name, err, out)
	}
	return strings.TrimSpace(string(out))
}

// run runs a sub-benchmark that uses the cluster.
func (c *poolCluster) run(name string, benchmark func()) {
	parent := c.b
	defer func() { c.b = parent }()
	parent.Run(name, func(b *testing.B) {
		c.b = b
		benchmark()
	})
}

// awaitTask waits for the task that an API call has started.
func (c *poolCluster) awaitTask(response proto.Message, err error) {
	c.b.Helper()
	c.mustSucceed(err)
	ctx, cancel := context.WithTimeout(c.b.Context(), 15*time.Minute)
	defer cancel()
	_, err = c.api.WaitFor(ctx, nil, response, nil)
	c.mustSucceed(err)
}

func (c *poolCluster) getShare(name string) *cairnv1.Share {
	c.b.Helper()
	response, err := c.api.Shares().GetShare(c.b.Context(), &cairnv1.GetShareRequest{Share: name})
	c.mustSucceed(err)
	return response.GetShare()
}

// takeSnapshot returns the time from the request until the snapshot is available.
func (c *poolCluster) takeSnapshot(share, name string) time.Duration {
	c.b.Helper()
	start := time.Now()
	c.awaitTask(c.api.Snapshots().CreateSnapshot(c.b.Context(), &cairnv1.CreateSnapshotRequest{Share: share, Name: name}))
	return time.Since(start)
}

// ensureStandby adds a standby unless the share has one, and waits until it is in sync.
func (c *poolCluster) ensureStandby(share string) (active, standby *cairnv1.Replica) {
	c.b.Helper()
	if len(c.getShare(share).GetReplicas()) == 1 {
		c.awaitTask(c.api.Replicas().AddReplica(c.b.Context(), &cairnv1.AddReplicaRequest{Share: share}))
	}
	c.mustSucceed(local.Await(c.b.Context(), "a standby in sync", func(context.Context) (bool, error) {
		replicas := c.getShare(share).GetReplicas()
		active, standby = replicas[0], replicas[1]
		if standby.GetState() != "in_sync" || !standby.GetSettled() || !active.GetSettled() {
			return false, fmt.Errorf("replicas: %v", replicas)
		}
		return true, nil
	}))
	return active, standby
}

// flushedMiB flushes the file system of a replica's pool, and returns how much has been written to
// its device so far.
func (c *poolCluster) flushedMiB(r *cairnv1.Replica) float64 {
	c.b.Helper()
	server := c.Server(r.GetNode())
	dir, err := os.Open(server.PoolDir())
	c.mustSucceed(err)
	c.mustSucceed(errors.Join(unix.Syncfs(int(dir.Fd())), dir.Close()))
	return readDiskCounter(c.b, c.devices[server], statSectorsWritten) * sectorSize / mib
}

// serverCPUTime returns the CPU time of all servers so far, without the tools that they have run.
func (c *poolCluster) serverCPUTime() (sum time.Duration) {
	for _, server := range c.Servers() {
		sum += cpuTime(c.b, server.Pid())
	}
	return sum
}

// newestSyncPoint returns the newest complete sync point in a replica's pool.
func (c *poolCluster) newestSyncPoint(r *cairnv1.Replica) (newest replica.SyncPoint) {
	c.b.Helper()
	paths, err := c.Server(r.GetNode()).Inside(r.GetId(), "snapshots")
	c.mustSucceed(err)
	for _, path := range paths { // The paths are sorted, and sync point IDs sort by age.
		if point, ok := replica.ParseSyncPoint(cairn.SnapshotID(filepath.Base(path))); ok {
			newest = point
		}
	}
	return newest
}

// loggedPauses returns the milliseconds for which the servers report to have paused writers.
func (c *poolCluster) loggedPauses() (pauses []float64) {
	c.b.Helper()
	for _, server := range c.Servers() {
		log, err := os.ReadFile(server.Log)
		c.mustSucceed(err)
		for word := range strings.FieldsSeq(string(log)) {
			if text, ok := strings.CutPrefix(word, "frozen="); ok {
				pause, err := time.ParseDuration(text)
				c.mustSucceed(err)
				pauses = append(pauses, toMilliseconds(pause))
			}
		}
	}
	return pauses
}
