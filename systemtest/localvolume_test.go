package systemtest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestLocalVolume creates volumes of the type local in each way, and then damages one.
func TestLocalVolume(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	if err := c.AddRepository(t.Context()); errors.Is(err, cairn.ErrNotSupported) {
		t.Skip("needs restic: apt-get install restic")
	} else {
		c.mustSucceed(err)
	}
	c.mustSucceed(c.Start(t.Context(), 3))
	v := c.createSyncVolumeOfSize("db", cairn.LocalType, 1, unloggedSize)
	v.mustSucceed(v.writer.Close())
	v.writeFirstBlock("good")

	image := t.TempDir() + "/db.raw"
	v.mustRun(nil, "snapshot", "create", "volume/db", "one")
	v.mustRun(nil, "volume", "create", "clone", "--from-snapshot", "db/one")
	v.mustRun(nil, "volume", "create", "copy", "--from", "db")
	v.mustRun(nil, "backup", "create", "volume/db", "--to", local.Repository)
	v.mustRun(nil, "backup", "restore", local.Repository, "volume/db", "--as", "restored")
	if o := v.runCLI("volume", "export", "clone", image); o.code != 0 {
		t.Fatalf("%s: exit %d: %s", o.command, o.code, o.stderr)
	}
	v.mustRun(nil, "volume", "import", "imported", image, "--type", cairn.LocalType)
	v.mustRun(nil, "group", "create", "both", "--member", "volume/clone", "--member", "volume/copy")
	v.mustRun(nil, "group", "snapshot", "create", "both", "two")
	for _, name := range []string{"clone", "copy", "restored", "imported"} {
		other := &syncVolume{cluster: c, name: name}
		other.expectFirstBlock("good")
		other.expectTypeAndReplicas(cairn.LocalType, 1)
	}

	t.Log("to mirrored and back")
	v.mustRun(nil, "volume", "set", "db", "--type", cairn.MirroredType)
	v.expectTypeAndReplicas(cairn.MirroredType, 3)
	v.replicas = 3
	mirrors := v.awaitInSync().GetReplicas()[1:]
	v.mustRun(nil, "volume", "set", "db", "--type", cairn.LocalType)
	for _, r := range mirrors {
		v.mustRun(nil, "replica", "remove", "volume/db", r.GetNode())
	}
	v.replicas = 1
	v.expectTypeAndReplicas(cairn.LocalType, 1)
	v.expectFirstBlock("good")

	t.Log("an operator's type takes the name")
	v.mustRun(nil, "type", "create", cairn.LocalType)
	v.expectTypeAndReplicas("local-builtin", 1)

	t.Log("a damaged block")
	v.writeFirstBlock("last")
	v.damageFirstBlock(1)
	if text, err := v.requestFirstBlock(nbd.Read, nil); err == nil {
		t.Errorf("the host has read %q", text)
	}
	v.waitUntil(syncTimeout, "the condition", func(context.Context) (bool, error) {
		if status := v.runCLI("status", "-o", "json").stdout; !strings.Contains(status, string(cairn.ReasonDataLost)) {
			return false, fmt.Errorf("status: %s", status)
		}
		return true, nil
	})
}

func (v *syncVolume) expectTypeAndReplicas(name string, replicas int) {
	v.t.Helper()
	var share cairnv1.Share
	if v.mustRun(&share, "volume", "show", v.name); share.GetType() != name || len(share.GetReplicas()) != replicas {
		v.t.Errorf("volume %s has type %s and %d replicas, want %s and %d", v.name, share.GetType(), len(share.GetReplicas()), name, replicas)
	}
}
