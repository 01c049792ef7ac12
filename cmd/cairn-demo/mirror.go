package main

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/testkit/blockwriter"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	mirroredVolume = "db"
	// mirroredWrites is how many writes must be acknowledged before the kill, and after it.
	mirroredWrites = 300
)

// demonstrateSynchronousFailover kills the primary of a synchronous volume under a writer. No
// request may fail, and no block may be lost.
func (d *demo) demonstrateSynchronousFailover(ctx context.Context) (string, error) {
	attachment, api, err := d.attachMirroredVolume(ctx, mirroredVolume)
	if err != nil {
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
	done, err := d.killPrimary(ctx, api, attachment.GetVolume(), writer)
	if closeErr := writer.Close(); err != nil || closeErr != nil {
		return "", cmp.Or(closeErr, err)
	}
	return done, d.deleteAttachedVolume(ctx, mirroredVolume)
}

// attachMirroredVolume creates and attaches a synchronous volume. It also returns a client of all
// servers.
func (d *demo) attachMirroredVolume(ctx context.Context, name string) (*cairnv1.Attachment, *client.Client, error) {
	if err := d.runCLI(ctx, nil, "volume", "create", name, "--size", "16MiB", "--type", "mirrored"); err != nil {
		return nil, nil, err
	}
	var attachment cairnv1.Attachment
	if err := d.runCLI(ctx, &attachment, "volume", "attach", name); err != nil {
		return nil, nil, err
	}
	api, err := d.cluster.API(d.cluster.Servers()...)
	return &attachment, api, err
}

func (d *demo) deleteAttachedVolume(ctx context.Context, name string) error {
	if err := d.runCLI(ctx, nil, "volume", "detach", name); err != nil {
		return err
	}
	return d.runCLI(ctx, nil, "volume", "delete", name, "--yes")
}

func (d *demo) killPrimary(ctx context.Context, api *client.Client, volume string, writer *blockwriter.Writer) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*takeoverTimeout)
	defer cancel()
	if err := writer.AwaitChanges(ctx, mirroredWrites); err != nil {
		return "", err
	}
	primary, err := d.awaitMirrorsInSync(ctx, api, volume)
	if err != nil {
		return "", err
	}
	old := d.cluster.Server(primary.GetNode())
	writer.TakeLongestWait()
	if err := old.Kill(); err != nil {
		return "", err
	}
	if err := writer.AwaitChanges(ctx, mirroredWrites); err != nil {
		return "", fmt.Errorf("no mirror took over from %s: %w", old.Name, err)
	}
	d.mirrorPause = writer.TakeLongestWait()
	if err := old.Start(); err != nil {
		return "", err
	}
	restartedAt := time.Now()
	if _, err := d.awaitMirrorsInSync(ctx, api, volume); err != nil {
		return "", err
	}
	catchUp := time.Since(restartedAt)
	if err := writer.Verify(ctx); err != nil {
		return "", err
	}
	return fmt.Sprintf("process of %s, which has the primary, killed; the writer paused for %s, and kept its attachment\n"+
		"%d writes acknowledged, no error; all %d blocks read back, no lost block\n%s was in sync again %s after its start",
		old.Name, roundDuration(d.mirrorPause), writer.Changes(), writer.Size()/blockwriter.BlockSize, old.Name, roundDuration(catchUp)), nil
}

// awaitMirrorsInSync waits until each server has a replica in sync, and returns the primary.
func (d *demo) awaitMirrorsInSync(ctx context.Context, api *client.Client, volume string) (primary *cairnv1.Replica, err error) {
	err = local.Await(ctx, "three replicas in sync", func(ctx context.Context) (bool, error) {
		response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: volume})
		if err != nil {
			return false, err
		}
		replicas := response.GetShare().GetReplicas()
		if len(replicas) != len(d.cluster.Servers()) {
			return false, local.Fatal(fmt.Errorf("the volume has %d replicas", len(replicas)))
		}
		for _, r := range replicas {
			if r.GetState() == string(cairn.ReplicaOutOfSync) {
				return false, fmt.Errorf("the one on %s is out of sync", r.GetNode())
			}
		}
		primary = replicas[0]
		return true, nil
	})
	return primary, err
}
