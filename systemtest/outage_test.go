package systemtest

import (
	"context"
	"testing"

	"github.com/cairn-storage/cairn"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestRequestsDoNotWaitForDeadNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	api, err := c.API()
	c.mustSucceed(err)
	victim := c.pickFollower(c.Servers()[1:])
	var used cairnv1.Share
	c.mustRun(&used, "share", "create", "used", "--size", "1MiB", "--zone", victim.Zone())
	c.grantAccessAndConnect(&used)
	c.mustRun(nil, "share", "create", "unused", "--size", "1MiB", "--near", "used")
	c.mustRun(nil, "share", "create", "pair", "--size", "1MiB", "--near", "used", "--type", cairn.ReplicatedType)
	awaitStandby := func(name string) {
		c.waitUntil(syncTimeout, "a standby of "+name, func(ctx context.Context) (bool, error) {
			response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: name})
			for _, r := range response.GetShare().GetReplicas() {
				if r.GetState() == string(cairn.ReplicaInSync) {
					return true, nil
				}
			}
			return false, err
		})
	}
	awaitStandby("pair")
	c.mustRun(nil, "snapshot", "create", "pair", "s")
	c.mustRun(nil, "share", "create", "docs", "--size", "1MiB", "--apart-from", "used")
	c.mustRun(nil, "volume", "create", "db", "--size", "4MiB", "--apart-from", "share/used")

	c.mustSucceed(victim.Kill())
	// The cluster has usually not noticed yet, and places the clone on the dead node.
	c.mustRun(nil, "share", "create", "clone", "--from-snapshot", "pair/s")
	c.mustRun(nil, "share", "delete", "unused", "--now", "--yes")
	c.runCLI("share", "create", "pinned", "--size", "1MiB", "--near", "used").expectFailure(t, exitPrecondition, "down")
	c.runCLI("share", "delete", "used", "--yes").expectFailure(t, exitTimeout, "may still serve clients; the deletion ends when")
	c.mustRun(nil, "share", "set", "docs", "--type", cairn.ReplicatedType)
	c.mustRun(nil, "volume", "set", "db", "--type", cairn.MirroredType)
	for _, name := range []string{"clone", "docs", "volume/db"} {
		awaitStandby(name)
	}
}
