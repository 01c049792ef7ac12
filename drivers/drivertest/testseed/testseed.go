// Package testseed provides the seed for randomized tests, so that a given commit always runs the
// same cases.
package testseed

import (
	"os"
	"strconv"
	"testing"
)

// Get returns the value of CAIRN_SEED, or 1 if it is not set, and logs it. `make test-all` sets a
// new value for each run.
func Get(t testing.TB) uint64 {
	t.Helper()
	seed := uint64(1)
	if text := os.Getenv("CAIRN_SEED"); text != "" {
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			t.Fatalf("CAIRN_SEED=%q: want an unsigned integer, as logged by a test", text)
		}
	}
	t.Logf("CAIRN_SEED=%d", seed)
	return seed
}
