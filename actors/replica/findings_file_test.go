package replica

import (
	"context"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func TestFindingsSurviveRestart(t *testing.T) {
	for name, isCrash := range map[string]bool{"clean stop": false, "crash": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newScrubFixture(t)
				f.actor.cfg.StateDir = t.TempDir()
				run := func(meanwhile func()) {
					ctx, cancel := context.WithCancel(t.Context())
					go func() { defer cancel(); meanwhile() }()
					f.actor.reportFindings(ctx)
					f.actor.findings.batches = newFindings().batches
				}
				// The pauses between the reports grow, so the last repairs have to wait.
				const repairs = 100
				var atCrash []byte
				run(func() {
					for range repairs {
						time.Sleep(2 * findingSavePause)
						f.actor.recordFinding(f.View().Share("a").Active, mirror.Finding{Outcome: mirror.Repaired, Range: drivers.Range{End: 1}})
					}
					if isCrash {
						time.Sleep(2 * findingSavePause)
						atCrash, _ = os.ReadFile(f.actor.findingsPath()) // The count below shows a failure.
					}
				})
				if isCrash {
					f.check(os.WriteFile(f.actor.findingsPath(), atCrash, 0o600))
				}
				if got := f.View().Pool(poolOne).RepairedBytes; got == repairs {
					t.Fatal("no report was waiting")
				}
				for range 2 { // The second start must repeat nothing.
					run(func() { time.Sleep(time.Minute) })
					if got := f.View().Pool(poolOne).RepairedBytes; got != repairs {
						t.Errorf("the cluster knows of %d of %d repairs", got, repairs)
					}
				}
			})
		})
	}
}
