package systemtest

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestMoveRetainsOnlyGoodCopy damages the new replica of a move, and then moves back to the old one.
func TestMoveRetainsOnlyGoodCopy(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	s := c.createShareWithFailoverPolicy("manual", "300ms", "docs", "1GiB", 1)
	files, err := s.dialActiveReplica(t.Context())
	c.mustSucceed(err)
	defer files.Close()
	c.mustSucceed(files.Put(t.Context(), "precious", strings.NewReader("good"), 4))
	old, _ := s.activeAndStandby()
	s.mustRun(nil, "share", "move", "docs", "--cut-over", "manual")
	_, target := s.activeAndStandby()
	c.mustSucceed(filepath.WalkDir(target.PoolDir(), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.Name() != "precious" {
			return err
		}
		return os.WriteFile(path, []byte("evil"), 0)
	}))

	if o := s.runCLI("share", "move", "docs", "--cut-over"); o.code == 0 || !strings.Contains(o.stderr, "has other content") {
		t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	if status := s.runCLI("status", "-o", "json").stdout; !strings.Contains(status, string(cairn.ReasonReplicasDiffer)) {
		t.Errorf("status: %s", status)
	}
	s.awaitReplicasInSync(2)
	s.mustRun(nil, "share", "promote", "docs", "--to", old.Name)
	s.mustRun(nil, "task", "cancel", "docs")
	s.awaitReplicasInSync(1)
	var share cairnv1.Share
	if s.mustRun(&share, "share", "show", "docs"); len(share.GetReplicas()) != 1 || share.GetReplicas()[0].GetNode() != old.Name {
		t.Fatalf("replicas: %v", share.GetReplicas())
	}
	data, err := os.ReadFile(filepath.Join(old.PoolDir(), share.GetReplicas()[0].GetId(), "data", "precious"))
	if err != nil || !bytes.Equal(data, []byte("good")) {
		t.Errorf("the file has %q, %v", data, err)
	}
	s.mustRun(nil, "share", "move", "docs")
}

// TestMirrorsRepairBeforeTheyAreDiscarded damages the primary where no host has read since.
func TestMirrorsRepairBeforeTheyAreDiscarded(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	retyped := c.createSyncVolumeOfSize("retyped", cairn.MirroredType, 3, unloggedSize)
	reduced := c.createSyncVolumeOfSize("reduced", cairn.LocalType, 2, unloggedSize)
	for _, v := range []*syncVolume{retyped, reduced} {
		v.mustSucceed(v.writer.Close())
		v.writeFirstBlock("good")
		v.damageFirstBlock(1)
	}
	c.mustRun(nil, "volume", "set", "retyped", "--type", cairn.VolumeType)
	retyped.expectFirstBlock("good")
	if share := retyped.runCLI("volume", "show", "retyped", "-o", "json").stdout; strings.Contains(share, cairn.MirroredType) {
		t.Errorf("the volume still has its old type: %s", share)
	}
	c.mustRun(nil, "replica", "remove", "volume/reduced", reduced.awaitInSync().GetReplicas()[1].GetNode())
	reduced.expectFirstBlock("good")
	c.mustRun(nil, "volume", "move", "reduced")
	reduced.expectFirstBlock("good")
	reduced.expectTypeAndReplicas(cairn.LocalType, 1)
}
