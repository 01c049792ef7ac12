package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/internal/testkit/loggedimage"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	repairedVolume = "ledger"
	damagedOffset  = 1 << 20
	damagedSize    = 4096
	unloggedSize   = 128 << 10 // a smaller write would stay in the write log
	repairTimeout  = 2 * time.Minute
)

// demonstrateRepair damages a block in the file of a synchronous volume's primary. A read must
// return the written bytes, repair the file and cause an event.
func (d *demo) demonstrateRepair(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, repairTimeout)
	defer cancel()
	attachment, api, err := d.attachMirroredVolume(ctx, repairedVolume)
	if err != nil {
		return "", err
	}
	primary, err := d.awaitMirrorsInSync(ctx, api, attachment.GetVolume())
	if err != nil {
		return "", err
	}
	if len(attachment.GetUrls()) == 0 {
		return "", errors.New("the attachment has no URL")
	}
	start := time.Now()
	pool := d.cluster.Server(primary.GetNode()).PoolDir()
	path := image.Path(filepath.Join(pool, primary.GetId(), "data"))
	logPath := image.Path(filepath.Join(pool, "mirror-log-"+primary.GetId(), "data"))
	done, err := d.damageAndReadBlock(ctx, attachment.GetUrls()[0], path, logPath)
	if err != nil {
		return "", err
	}
	event, err := awaitRepairEvent(ctx, api, start)
	if err != nil {
		return "", err
	}
	return done + "\n" + event, d.deleteAttachedVolume(ctx, repairedVolume)
}

func (d *demo) damageAndReadBlock(ctx context.Context, url, path, logPath string) (string, error) {
	volume, err := d.dialVolume(ctx, url)
	if err != nil {
		return "", err
	}
	defer volume.Close() // The write is already durable.
	written, read, stored := make([]byte, damagedSize), make([]byte, damagedSize), make([]byte, damagedSize)
	_, _ = rand.Read(written) // rand.Read never fails.
	if err := volume.Write(bytes.Repeat(written, unloggedSize/damagedSize), damagedOffset); err != nil {
		return "", fmt.Errorf("write of the block: %w", err)
	}
	file, err := os.OpenFile(path, os.O_RDWR|os.O_SYNC, 0)
	if err != nil {
		return "", err
	}
	defer file.Close()
	damage := bytes.Repeat([]byte{0xde, 0xad}, damagedSize/2)
	if _, err := file.WriteAt(damage, damagedOffset); err != nil {
		return "", err
	}
	if err := volume.Read(read, damagedOffset); err != nil {
		return "", fmt.Errorf("read of the damaged block: %w", err)
	}
	if !bytes.Equal(read, written) {
		return "", fmt.Errorf("mismatch: the host wrote %.8x… and read %.8x…", written, read)
	}
	err = local.Await(ctx, "the repair of "+path, func(context.Context) (bool, error) {
		data, err := loggedimage.Read(path, logPath, io.ReadAll)
		if err == nil {
			copy(stored, data[damagedOffset:])
		}
		return bytes.Equal(stored, written), err
	})
	return fmt.Sprintf("%.8x… written by the host\n%.8x… on the primary's disk after the damage\n"+
		"%.8x… read by the host\n%.8x… on the primary's disk after that read", written, damage, read, stored), err
}

func awaitRepairEvent(ctx context.Context, api *client.Client, since time.Time) (message string, err error) {
	const kind = "replica.repaired"
	err = local.Await(ctx, "the event "+kind, func(ctx context.Context) (bool, error) {
		response, err := api.Events().ListEvents(ctx, &cairnv1.ListEventsRequest{Project: "*", Since: since.Format(time.RFC3339)})
		for _, event := range response.GetEvents() {
			if event.GetKind() == kind {
				message = kind + ": " + event.GetMessage()
			}
		}
		return message != "", err
	})
	return message, err
}
