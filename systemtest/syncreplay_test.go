package systemtest

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/dir"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestPoolReplayCompletesFiles(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.createVolumeType("strict", "replication_type=sync", "min_copies=3") // All get every write.
	var volume cairnv1.Share
	c.mustRun(&volume, "volume", "create", "db", "--size", "1MiB", "--type", "strict", "--replicas", "3")
	v := &syncVolume{cluster: c, name: "db", id: volume.GetId(), replicas: 3}
	replicas, image := v.awaitInSync().GetReplicas(), make([]byte, 1<<20)
	write := func(text string) {
		host := v.dial()
		defer host.Close()
		for offset := int64(0); offset < 1<<20; offset += 128 << 10 {
			copy(image[offset:], text)
			c.mustSucceed(errors.Join(host.Write(image[offset:][:4096], offset), host.Flush()))
		}
	}
	fileOf := func(r *cairnv1.Replica) string { return filepath.Join(v.replicaDir(r), "data/disk") }
	isComplete := func(r *cairnv1.Replica) bool {
		data, err := os.ReadFile(fileOf(r))
		c.mustSucceed(err)
		return bytes.Equal(data, image)
	}
	replay := func(r *cairnv1.Replica, more ...string) cliResult {
		return c.runLocalCommand("", append([]string{"pool", "replay", "--config", c.Server(r.GetNode()).File}, more...)...)
	}
	onAll := func(do func(*local.Server) error) {
		for _, s := range c.Servers() {
			c.mustSucceed(do(s))
		}
	}
	restart := func() {
		onAll((*local.Server).Start)
		v.runUntilAccepted("volume", "scrub", "db")
	}

	write("older")
	c.mustRun(nil, "snapshot", "create", v.id, "before")
	snapshot, older := v.findSnapshot("before"), bytes.Clone(image)
	replay(replicas[0]).expectFailure(t, exitConflict, "stop it first")
	text := "newer"
	c.waitUntil(syncTimeout, "a crash before the next checkpoint", func(context.Context) (bool, error) {
		text += "!"
		write(text)
		if onAll((*local.Server).Kill); !slices.ContainsFunc(replicas, isComplete) {
			return true, nil
		}
		restart()
		return false, nil
	})

	t.Log("the second node has lost its data directory, and the third one its log")
	dataDir, damaged := c.Server(replicas[1].GetNode()).DataDir(), replicas[2]
	c.mustSucceed(os.Rename(dataDir, dataDir+".lost"))
	c.mustSucceed(os.Truncate(filepath.Join(c.Server(damaged.GetNode()).PoolDir(), "mirror-log-"+damaged.GetId(), "data/disk"), 0))
	for _, r := range slices.Repeat(replicas[:2], 2) {
		out, err := exec.CommandContext(t.Context(), binary, "pool", "replay", "--config", c.Server(r.GetNode()).File).CombinedOutput()
		if t.Logf("%s", out); err != nil || !strings.Contains(string(out), fileOf(r)) || !isComplete(r) {
			t.Errorf("the file on %s is incomplete or not listed: %v", r.GetNode(), err)
		}
		if data, err := dir.ReadVolumeSnapshot(filepath.Join(v.replicaDir(r), "snapshots", snapshot)); !bytes.Equal(data, older) {
			t.Errorf("the snapshot on %s has %.8q, %v", r.GetNode(), data, err)
		}
	}
	replay(damaged, "--force", replicas[0].GetId()).expectFailure(t, 1, damaged.GetId(), "--force")
	forced := exec.CommandContext(t.Context(), binary, "pool", "replay", "--config", c.Server(damaged.GetNode()).File, "--force", damaged.GetId())
	if out, err := forced.CombinedOutput(); err != nil || !strings.Contains(string(out), "any block may lack") {
		t.Errorf("the forced replay returns %v, and prints %s", err, out)
	}
	c.mustSucceed(os.Rename(dataDir+".lost", dataDir))
	restart()
	served := make([]byte, len(image))
	if err := v.dial().Read(served, 0); !bytes.Equal(served, image) {
		t.Errorf("the host reads %.8q, %v", served, err)
	}

	write("last")
	onAll(func(s *local.Server) error { return s.Stop(t.Context()) })
	for _, r := range replicas {
		if !isComplete(r) {
			t.Errorf("the file on %s is incomplete after a clean stop", r.GetNode())
		}
	}
}
