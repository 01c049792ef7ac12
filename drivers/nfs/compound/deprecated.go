package compound

import "context"

// Deprecated: Use [Probe].
func Reach(ctx context.Context, location string) error { return Probe(ctx, location) }
