package systemtest

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
)

// TestCleanStopHandsRolesOver stops the node of a busy volume right after the request for a snapshot.
func TestCleanStopHandsRolesOver(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts server processes: run without -short")
	}
	c := newClusterWithConfig(t, local.Config{Executable: binary, Patience: 3})
	c.mustSucceed(c.Start(t.Context(), 3))
	v := c.createSyncVolume("db", "mirrored", 3)
	for _, name := range []string{"first", "second", "third"} {
		v.runStep(name, func(v *syncVolume) {
			old := v.serverOf(primaryIndex)
			countPromotions := func() int { return strings.Count(v.runCLI("events").stdout, "share.promoted") }
			before := countPromotions()
			v.mustRun(nil, "snapshot", "create", v.id, name, "--wait=false")
			v.mustSucceed(old.Stop(v.t.Context()))
			v.awaitWrites()
			v.mustSucceed(v.Revive(v.t.Context(), old))
			if countPromotions() == before {
				v.t.Error("the volume was not handed over")
			}
			v.awaitOutput("snapshot show volume/db "+name, "available")
		})
	}
}

func TestCleanStopRetainsVolumeThatNeedsTheNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.mustRun(nil, "volume", "create", "db", "--type", "mirrored", "--size", "16MiB", "--replicas", "2")
	volume := &replicatedShare{c, "volume/db", ""}
	volume.awaitReplicasInSync(2)
	old := volume.activeServer()
	c.mustSucceed(old.Stop(t.Context()))
	c.mustSucceed(c.Revive(t.Context(), old))
	volume.awaitReplicasInSync(2)
	if events := c.runCLI("events").stdout; !strings.Contains(events, "share.created") || strings.Contains(events, "share.promoting") {
		t.Errorf("the stop has started a promotion:\n%s", events)
	}
}

// TestCleanStopAwaitsNewVoters stops the first node as soon as two others have joined.
func TestCleanStopAwaitsNewVoters(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for range 2 {
		_, err := c.Join(t.Context())
		c.mustSucceed(err)
	}
	c.mustSucceed(c.Servers()[0].Stop(t.Context()))
	c.waitUntil(time.Minute, "a change without the first node", func(context.Context) (bool, error) {
		return c.runCLI("pool", "freeze", "n2/data").code == 0, nil
	})
}
