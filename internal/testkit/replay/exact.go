//go:build replay

package replay

import (
	"runtime"
	"testing"
	"testing/cryptotest"
)

// IsExact reports whether a seed repeats its schedule in this binary.
const IsExact = true

func seedRuntime(t *testing.T, seed uint64) {
	cryptotest.SetGlobalRandom(t, seed)
	runtime.ReplayNextBubble(seed) // The overlay defines it.
}
