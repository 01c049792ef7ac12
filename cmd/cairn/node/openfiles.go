package node

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// openFiles passes a query to the Samba of the share's server, or else to the node's own.
func (n *Node) openFiles(ctx context.Context, server cairn.ShareServerID, query drivers.OpenFilesQuery) ([]drivers.OpenFile, error) {
	if own := n.samba.Load(); server == "" && own != nil {
		return own.OpenFiles(ctx, query)
	}
	if n.sandboxes != nil {
		if box := n.sandboxes.Started()[server]; box != nil {
			return box.OpenFiles(ctx, query)
		}
	}
	return nil, fmt.Errorf("is not being served: %w", cairn.ErrUnavailable)
}
