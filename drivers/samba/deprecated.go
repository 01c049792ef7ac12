package samba

import "context"

// Deprecated: Use [CheckReadable].
func Reach(ctx context.Context, location string) error { return CheckReadable(ctx, location) }
