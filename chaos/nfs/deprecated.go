package nfs

import "context"

// Deprecated: Use [PublishSubvolumes].
func ListSubvolumes(ctx context.Context, dir string, pools []string) (*Subvolumes, error) {
	return PublishSubvolumes(ctx, dir, pools)
}
