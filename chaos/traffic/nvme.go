package traffic

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn"
	nbd "github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/nvme/initiator"
	"github.com/cairn-storage/cairn/internal/nvme/wire"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	attachedNQN       = "nqn.2026-12.test:" + attachedHost
	pathCheckInterval = time.Second
)

// nvmeHost has the paths that all clients of an NVMe volume share, as the programs of one machine
// do. Unlike Linux, it follows the volume's portals, and the next attachment after a loss of writes.
type nvmeHost struct {
	mu        sync.Mutex
	subsystem string
	paths     *initiator.Host
	stop      func() // ends the checks of the paths, and closes them
}

// connect returns a connection that shares the paths of the attachment.
func (h *nvmeHost) connect(to *cairnv1.ConnectionData, d *volumeEndpoint) (volumeConnection, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.subsystem != to.GetTargetNqn() {
		key, err := cairn.ParseDHCHAPKey(to.GetDhchapSecret())
		if err != nil {
			return nil, err
		}
		if h.stop != nil {
			h.stop()
		}
		paths := initiator.NewHost(initiator.Config{Host: attachedNQN, Subsystem: to.GetTargetNqn(), Keys: cairn.DHCHAP{HostKey: key}}, nil)
		ctx, cancel := context.WithCancel(context.Background())
		var running sync.WaitGroup
		running.Go(func() { checkPaths(ctx, paths, d) })
		h.subsystem, h.paths, h.stop = to.GetTargetNqn(), paths, func() { cancel(); running.Wait(); paths.Close() }
	}
	h.paths.AddPortals(to.GetTargetPortals())
	return nvmeConnection{h.paths}, nil
}

// checkPaths ignores errors. The cluster reports a path that stays missing, which fails the run.
func checkPaths(ctx context.Context, paths *initiator.Host, d *volumeEndpoint) {
	for ticks := time.Tick(pathCheckInterval); ; {
		select {
		case <-ticks:
		case <-ctx.Done():
			return
		}
		_ = paths.CheckPaths(ctx)
		listing, cancel := context.WithTimeout(ctx, pathCheckInterval)
		response, _ := d.api.Volumes().ListAttachments(listing, &cairnv1.ListAttachmentsRequest{Volume: d.share.ID})
		cancel()
		for _, attachment := range response.GetAttachments() {
			paths.AddPortals(attachment.GetConnection().GetData().GetTargetPortals())
		}
	}
}

func (h *nvmeHost) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.stop != nil {
		h.stop()
	}
}

// nvmeConnection implements volumeConnection.
type nvmeConnection struct{ paths *initiator.Host }

func (nvmeConnection) size() int64 { return shareSize }

func (nvmeConnection) close() {}

// mayBeInTransit is false, because a node ends the requests of a host's earlier controller before
// it accepts the next one.
func (nvmeConnection) mayBeInTransit(error) bool { return false }

func (n nvmeConnection) execute(ctx context.Context, q nbd.Request, data []byte) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), putTimeout)
	defer cancel()
	var last error
	err := n.paths.Do(ctx, func(c *initiator.Controller) error {
		last = executeNVMe(ctx, c, q, data)
		return last
	})
	if status, _ := errors.AsType[wire.Status](last); status&wire.DoNotRetry != 0 {
		return fmt.Errorf("%w: %w", status, syscall.EIO)
	} else if err != nil {
		return fmt.Errorf("%v: %w", err, cairn.ErrUnavailable)
	}
	return nil
}

func executeNVMe(ctx context.Context, c *initiator.Controller, q nbd.Request, data []byte) (err error) {
	offset, length, isDurable := int64(q.Offset), int64(q.Length), q.Flags&nbd.FlagFUA != 0
	switch q.Command {
	case nbd.Read:
		for done := 0; done < len(data) && err == nil; done += c.MaxTransfer {
			err = c.Read(ctx, data[done:min(done+c.MaxTransfer, len(data))], offset+int64(done))
		}
		return err
	case nbd.Write:
		return c.Write(ctx, data, offset, isDurable)
	case nbd.WriteZeroes:
		err = c.Zero(ctx, offset, length)
	case nbd.Trim:
		err = c.Trim(ctx, offset, length)
	}
	if err == nil && (isDurable || q.Command == nbd.Flush) {
		err = c.Flush(ctx)
	}
	return err
}
