//go:build !replay

package replay

import "testing"

// IsExact reports whether a seed repeats its schedule in this binary.
const IsExact = false

func seedRuntime(*testing.T, uint64) {}
