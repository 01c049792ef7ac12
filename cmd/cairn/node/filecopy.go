package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/fileserver/filecopy"
)

// servedShares implements peer.ServedShares.
type servedShares struct{ node *Node }

func (s servedShares) Write(ctx context.Context, share *cairn.Share, write func(ctx context.Context, root string, checkServed func() error) error) error {
	return s.node.actor.WriteExport(ctx, share.Protocol, share.Active, func(ctx context.Context, spec drivers.ExportSpec) error {
		root := spec.Root
		if share.IsOnVolume {
			root = s.node.mounter.Root(share.Active)
		}
		if root == "" {
			return fmt.Errorf("is not mounted: %w", cairn.ErrUnavailable)
		}
		return write(ctx, root, func() error { return s.awaitGuard(ctx, spec) })
	})
}

// awaitGuard lets a copy outlast an election, during which the node has no lease.
func (s servedShares) awaitGuard(ctx context.Context, spec drivers.ExportSpec) error {
	const timeout, interval = 30 * time.Second, 100 * time.Millisecond
	for deadline := time.Now().Add(timeout); ; {
		err := s.node.guard.Check(spec.ID.Replica, spec.Epoch)
		if !errors.Is(err, cairn.ErrUnavailable) || time.Now().After(deadline) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(interval):
		}
	}
}

func (s servedShares) OpenFiles(ctx context.Context, share *cairn.Share) ([]drivers.OpenFile, error) {
	return s.node.openFiles(ctx, share.Server, drivers.OpenFilesQuery{Share: share.ID})
}

func (s servedShares) OpenBackup(ctx context.Context, repository, id string) (filecopy.Source, error) {
	return s.node.backups.OpenFiles(ctx, repository, id)
}
