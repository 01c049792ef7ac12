package archive

import (
	"context"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// Size estimates the size of the stream in bytes. It returns 0 only if the trees are equal. On
// error it also returns the count so far.
func (d Diff) Size(ctx context.Context) (int64, error) {
	var found sizeEstimator
	err := d.compare(ctx, Partial, &found)
	return found.bytes, err
}

// sizeEstimator is a diffHandler that sums the sizes of changed files. Every other difference, such
// as a removed name, counts as one byte, so 0 means that the trees are equal.
type sizeEstimator struct{ bytes int64 }

func (c *sizeEstimator) onDirectory(_ *tree.Path, _ *tree.Dir, _ *unix.Stat_t, same bool) error {
	if !same {
		c.bytes++
	}
	return nil
}

func (c *sizeEstimator) onRemoved(*tree.Path) error {
	c.bytes++
	return nil
}

// onFile counts only the allocated bytes of a sparse file, and counts a hard-linked file once.
func (c *sizeEstimator) onFile(n *tree.Node, at, first *tree.Path, _ *tree.Dir) error {
	c.bytes++
	if tree.IsFile(&n.Stat) && at == first {
		c.bytes += min(n.Stat.Size, n.Stat.Blocks*512)
	}
	return nil
}

func (c *sizeEstimator) onSocket(_ *tree.Node, _, _ *tree.Path, same bool) error {
	if !same {
		c.bytes++
	}
	return nil
}
