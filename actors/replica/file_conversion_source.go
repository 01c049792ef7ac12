package replica

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// useSource calls use with the files of the old replica. It keeps none open afterwards, so that the
// replica can be unmounted.
func (c *fileConversion) useSource(ctx context.Context, mounter filler, isServed bool, use func(*tree.Dir) error) error {
	useRoot := func(root string) error {
		from, err := tree.Open(unix.AT_FDCWD, root)
		if err != nil {
			return fmt.Errorf("open the old replica: %w", err)
		}
		defer from.Release()
		return use(from)
	}
	if c.want.Share.IsOnVolume && !isServed {
		source := c.view.Replica(c.want.Share.Active)
		primary, err := c.waitForPrimary(ctx, source.ID)
		if err != nil {
			return err
		}
		return c.cfg.Mounter.Use(ctx, drivers.ExportSpec{ID: drivers.ExportID{Replica: source.ID}, Share: source.Share, Epoch: source.Epoch, Primary: primary}, useRoot)
	}
	root, err := c.findSource(ctx, mounter)
	if err != nil {
		return fmt.Errorf("open the old replica: %w", err)
	}
	return useRoot(root)
}

// findSource returns the directory of the old replica. It waits until one on a volume is mounted.
func (c *fileConversion) findSource(ctx context.Context, mounter filler) (string, error) {
	source := c.view.Replica(c.want.Share.Active)
	for c.want.Share.IsOnVolume {
		if root := mounter.Root(source.ID); root != "" {
			return root, nil
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(conversionPoll):
		}
	}
	pool := c.pools()[source.Pool]
	if pool == nil {
		return "", errPool
	}
	object, err := pool.Stat(ctx, source.ID)
	if err == nil && (!object.Ready || object.Format == cairn.FormatBlock) {
		err = fmt.Errorf("is not a complete directory: %w", cairn.ErrCorrupt)
	}
	return object.Root, err
}
