// Package replay runs a synctest bubble whose schedule follows from a seed. That needs the build tag
// replay, and the runtime that the command in overlay generates. DESIGN.md has the limits.
package replay

import (
	"context"
	"runtime/pprof"
	"strconv"
	"testing"
	"testing/synctest"
)

// Test is like synctest.Test. If IsExact is set, the seed chooses the order of goroutines, select
// cases, timers and maps, and no other bubble may run meanwhile.
func Test(t *testing.T, seed uint64, f func(*testing.T)) {
	t.Helper()
	seedRuntime(t, seed)
	// A panic in another goroutine names no test. GODEBUG=tracebacklabels=1 adds the label to its trace.
	pprof.Do(t.Context(), pprof.Labels("seed", strconv.FormatUint(seed, 10)), func(context.Context) { synctest.Test(t, f) })
}

// Parallel is t.Parallel for the callers of Test. It does nothing if IsExact is set.
func Parallel(t *testing.T) {
	if !IsExact {
		t.Parallel()
	}
}
