package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/blockwriter"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	rebuiltVolume = "orders"
	// rebuildAfter replaces the default of the type, which would take too long here.
	rebuildAfter   = 3 * time.Second
	rebuildTimeout = 3 * time.Minute
)

// demonstrateRebuild loses the primary's node for good under a writer. The volume must get its third
// replica on a spare node without a command.
func (d *demo) demonstrateRebuild(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, rebuildTimeout)
	defer cancel()
	attachment, api, err := d.attachMirroredVolume(ctx, rebuiltVolume)
	if err != nil {
		return "", err
	}
	primary, err := d.awaitMirrorsInSync(ctx, api, attachment.GetVolume())
	if err != nil {
		return "", err
	}
	spare, err := d.cluster.Join(ctx)
	if err != nil {
		return "", err
	}
	if err := d.runCLI(ctx, nil, "type", "set", cairn.MirroredType, "--spec", "rebuild_after="+rebuildAfter.String()); err != nil {
		return "", err
	}
	ca, err := d.cluster.CA()
	if err != nil {
		return "", err
	}
	writer, err := blockwriter.Start(ctx, blockwriter.Config{API: api, CA: ca, Volume: attachment.GetVolume(), Attachment: attachment.GetId()})
	if err != nil {
		return "", err
	}
	lost := d.cluster.Server(primary.GetNode())
	done, err := d.loseNode(ctx, api, attachment.GetVolume(), writer, lost, spare)
	if closeErr := writer.Close(); err != nil || closeErr != nil {
		return "", cmp.Or(closeErr, err)
	}
	return done, nil
}

func (d *demo) loseNode(ctx context.Context, api *client.Client, volume string, writer *blockwriter.Writer, lost, spare *local.Server) (string, error) {
	if err := writer.AwaitChanges(ctx, mirroredWrites); err != nil {
		return "", err
	}
	killedAt := time.Now()
	if err := lost.Kill(); err != nil {
		return "", err
	}
	err := local.Await(ctx, "a mirror in sync on "+spare.Name, func(ctx context.Context) (bool, error) {
		response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: volume})
		return slices.ContainsFunc(response.GetShare().GetReplicas(), func(r *cairnv1.Replica) bool {
			return r.GetNode() == spare.Name && r.GetState() == string(cairn.ReplicaInSync)
		}), err
	})
	if err != nil {
		return "", err
	}
	took := time.Since(killedAt)
	if err := writer.Verify(ctx); err != nil {
		return "", err
	}
	health, err := api.Cluster().GetHealth(ctx, &cairnv1.GetHealthRequest{})
	if err != nil {
		return "", err
	}
	i := slices.IndexFunc(health.GetConditions(), func(c *cairnv1.Condition) bool { return c.GetResource() == "node/"+lost.Name })
	if i < 0 {
		return "", fmt.Errorf("cairn status does not name node %s", lost.Name)
	}
	return fmt.Sprintf("%s joined as a spare; process of %s, which has the primary, killed and never started again\n"+
		"three replicas in sync again after %s, the new one on %s, without a command\n"+
		"%d writes acknowledged, no error, no lost block; cairn status: %s",
		spare.Name, lost.Name, roundDuration(took), spare.Name, writer.Changes(), health.GetConditions()[i].GetMessage()), nil
}
