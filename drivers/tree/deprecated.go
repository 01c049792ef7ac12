package tree

import "context"

// Deprecated: Use [IsPreservedXattr].
func Travels(name string) bool { return IsPreservedXattr(name) }

// Deprecated: Use [DoUntilCancelled].
func While(ctx context.Context) Do { return DoUntilCancelled(ctx) }

// Deprecated: Use [DoAlways].
func Freely(n string, change func() error) error { return DoAlways(n, change) }
