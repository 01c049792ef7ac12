package loops

import (
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestFullShareIsReported(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		expectAt := func(percent int64, want ...string) {
			f.Helper()
			f.tracker.CheckSpace(f.View(), "n1/data", func(cairn.ReplicaID) (int64, bool) { return percent << 20 / 100, true })
			f.expectConditionsAfter(resendInterval+grace, want...)
		}
		const filling = "share/docs degraded: the share has reached 80% of its 1MiB"
		expectAt(79)
		expectAt(80, filling)
		expectAt(100, "share/docs at_risk: the share has reached 95% of its 1MiB")
		expectAt(76, filling)
		expectAt(74)

		f.mustApply(&fsm.UpdateShare{ID: "s1", WarnAt: new(int64(50))})
		expectAt(74, "share/docs degraded: the share has reached 50% of its 1MiB")
		f.mustApply(&fsm.UpdateShare{ID: "s1", WarnAt: new(int64(0))})
		expectAt(100)
	})
}

// A client that fills a share may also overload its node, which then briefly loses its lease.
func TestFullShareIsReportedRightAfterLostLease(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.offline.Store(true)
		f.expectConditionsAfter(2 * reportInterval)
		f.offline.Store(false)
		f.tracker.CheckSpace(f.View(), "n1/data", func(cairn.ReplicaID) (int64, bool) { return 1 << 20, true })
		f.expectConditionsAfter(reportInterval, "share/docs at_risk: the share has reached 95% of its 1MiB")
	})
}
