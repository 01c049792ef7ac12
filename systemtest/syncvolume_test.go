package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/internal/testkit/blockwriter"
	"github.com/cairn-storage/cairn/internal/testkit/loggedimage"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// syncTimeout bounds each wait in the tests of synchronous volumes. They assert no timings, and
// tolerate the ejections and failovers that a busy machine causes.
const syncTimeout = time.Minute

// syncVolume is an attached synchronous volume with a writer.
type syncVolume struct {
	*cluster
	name, id  string
	replicas  int
	writer    *blockwriter.Writer
	snapshots map[string]expectedImage // by ID
}

// expectedImage describes a copy of a volume that was taken between two points of its history.
type expectedImage struct {
	before, after blockwriter.History
	size          int64
}

func (e expectedImage) check(image []byte) error {
	if int64(len(image)) != e.size {
		return fmt.Errorf("has %d bytes, want %d", len(image), e.size)
	}
	return e.before.Check(image, e.after)
}

// createSyncVolume creates a volume of 12 MiB, which has three regions, and starts its writer.
func (c *cluster) createSyncVolume(name, volumeType string, replicas int) *syncVolume {
	c.t.Helper()
	return c.createSyncVolumeOfSize(name, volumeType, replicas, 12<<20)
}

func (c *cluster) createSyncVolumeOfSize(name, volumeType string, replicas int, size int64) *syncVolume {
	c.t.Helper()
	var created cairnv1.Share
	c.mustRun(&created, "volume", "create", name, "--size", fmt.Sprint(size, "B"), "--type", volumeType, "--replicas", fmt.Sprint(replicas))
	var attachment cairnv1.Attachment
	c.mustRun(&attachment, "volume", "attach", name, "--host", "web1")
	api, err := c.API(c.Servers()...)
	c.mustSucceed(err)
	ca, err := c.CA()
	c.mustSucceed(err)
	writer, err := blockwriter.Start(c.t.Context(), blockwriter.Config{API: api, CA: ca, Volume: created.GetId(), Attachment: attachment.GetId()})
	c.mustSucceed(err)
	c.t.Cleanup(func() {
		if err := writer.Close(); err != nil {
			c.t.Error(err)
		}
	})
	v := &syncVolume{c, name, created.GetId(), replicas, writer, map[string]expectedImage{}}
	v.expectHealthy()
	return v
}

// runStep runs a subtest, after which the volume must be healthy. Later steps depend on it, so a
// failure ends the test.
func (v *syncVolume) runStep(name string, step func(v *syncVolume)) {
	if !v.t.Run(name, func(t *testing.T) {
		v := v.forSubtest(t)
		v.writer.TakeLongestWait()
		step(v)
		v.expectHealthy()
		t.Logf("the writer's longest wait: %s", v.writer.TakeLongestWait().Round(time.Millisecond))
	}) {
		v.t.Fatalf("replicas:\n%s\nevents:\n%s", v.runCLI("replica", "list", v.id).stdout, v.runCLI("events").stdout)
	}
}

func (v *syncVolume) forSubtest(t *testing.T) *syncVolume {
	copied := *v
	copied.cluster = v.cluster.forSubtest(t)
	return &copied
}

func (v *syncVolume) mustFinish(do func(context.Context) error) {
	v.t.Helper()
	ctx, cancel := context.WithTimeout(v.t.Context(), syncTimeout)
	defer cancel()
	v.mustSucceed(do(ctx))
}

func (v *syncVolume) awaitWrites() {
	v.t.Helper()
	v.mustFinish(func(ctx context.Context) error { return v.writer.AwaitChanges(ctx, 100) })
}

// awaitVolume waits until check accepts the volume, and returns the volume.
func (v *syncVolume) awaitVolume(what string, check func(*cairnv1.Share) error) (volume *cairnv1.Share) {
	v.t.Helper()
	v.waitUntil(syncTimeout, what, func(ctx context.Context) (bool, error) {
		api, err := v.API()
		if err != nil {
			return false, err
		}
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // The request may reach a stopped node.
		defer cancel()
		if volume, err = getShareAt(ctx, api, v.id); err == nil {
			err = check(volume)
		}
		return err == nil, err
	})
	return volume
}

// awaitInSync waits until all replicas are members. The first replica of the result is the primary.
func (v *syncVolume) awaitInSync() *cairnv1.Share {
	v.t.Helper()
	return v.awaitVolume("all replicas of "+v.name+" in sync", func(volume *cairnv1.Share) error {
		if replicas := volume.GetReplicas(); len(replicas) != v.replicas || slices.ContainsFunc(replicas, func(r *cairnv1.Replica) bool {
			return r.GetState() == "out_of_sync" || !r.GetSettled() || r.GetFault() != nil
		}) {
			return fmt.Errorf("replicas: %v", replicas)
		}
		return nil
	})
}

// The positions of the replicas in a volume.
const primaryIndex, mirrorIndex = 0, 1

// serverOf returns the server of a replica, once all are in sync.
func (v *syncVolume) serverOf(index int) *local.Server {
	v.t.Helper()
	return v.Server(v.awaitInSync().GetReplicas()[index].GetNode())
}

func (v *syncVolume) replicaDir(r *cairnv1.Replica) string {
	return filepath.Join(v.Server(r.GetNode()).PoolDir(), r.GetId())
}

// unloggedSize is the size of a write that bypasses the log, even if it replaces logged blocks.
const unloggedSize = 512 << 10

// readLiveData returns the contents of a replica's file, with the writes that its log has.
func readLiveData(replicaDir string) ([]byte, error) {
	pool, id := filepath.Split(replicaDir)
	return loggedimage.Read(replicaDir+"/data/disk", pool+"mirror-log-"+id+"/data/disk", io.ReadAll)
}

// expectHealthy checks that the writer continues, that the replicas catch up meanwhile, and that
// the volume and each replica have exactly the acknowledged writes.
func (v *syncVolume) expectHealthy() {
	v.t.Helper()
	v.awaitWrites()
	v.awaitInSync()
	v.mustFinish(v.writer.Verify)
	v.mustSucceed(v.writer.WhilePaused(v.t.Context(), func(history blockwriter.History) error {
		v.expectEqualReplicas(expectedImage{history, history, v.writer.Size()})
		return nil
	}))
}

// history returns the writer's history up to now.
func (v *syncVolume) history() (history blockwriter.History) {
	v.t.Helper()
	v.mustFinish(func(ctx context.Context) error {
		return v.writer.WhilePaused(ctx, func(h blockwriter.History) error { history = h; return nil })
	})
	return history
}

// expectEqualReplicas checks the live data and the snapshots in each replica's files. No write may
// be in progress.
func (v *syncVolume) expectEqualReplicas(live expectedImage) {
	v.t.Helper()
	replicas := v.awaitInSync().GetReplicas()
	compare := func(path string, want expectedImage, read func(string) ([]byte, error)) {
		v.t.Helper()
		var first []byte
		for _, r := range replicas {
			image, err := read(filepath.Join(v.replicaDir(r), path))
			if err == nil {
				err = want.check(image)
			}
			if err != nil {
				v.t.Fatalf("%s of %s on %s (%s): %v", path, v.name, r.GetNode(), r.GetState(), err)
			}
			if first != nil && !bytes.Equal(image, first) {
				v.t.Fatalf("%s of %s on %s: differs from the primary's", path, v.name, r.GetNode())
			}
			first = image
		}
	}
	compare(".", live, readLiveData)
	for id, want := range v.snapshots {
		compare("snapshots/"+id, want, dir.ReadVolumeSnapshot)
	}
}

// runUntilAccepted repeats a command that the cluster rejects while a replica is out of sync.
func (v *syncVolume) runUntilAccepted(args ...string) {
	v.t.Helper()
	v.waitUntil(syncTimeout, "cairn "+strings.Join(args, " "), func(context.Context) (bool, error) {
		v.awaitInSync()
		o := v.runCLI(args...)
		if o.code == 0 {
			return true, nil
		}
		v.t.Logf("%s: exit %d: %s", o.command, o.code, o.stderr)
		return false, nil
	})
}
