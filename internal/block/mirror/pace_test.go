package mirror

import (
	"testing"
	"time"
)

func TestComparisonPausesForBusyHosts(t *testing.T) {
	const worked = 200 * time.Millisecond
	for name, test := range map[string]struct {
		isIdle, isSecondCopy, isAsync, isLosing bool
		want                                    time.Duration
	}{
		"busy host":            {want: worked / 2},
		"idle host":            {isIdle: true},
		"second copy":          {isSecondCopy: true},
		"asynchronous standby": {isAsync: true},
		"behind the snapshots": {isLosing: true},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, 1, loadBlocks, func(t *testing.T, w *world, a, b, c *node) {
				w.kill(b)
				defer w.start(b)
				if test.isSecondCopy {
					w.kill(c)
					defer w.start(c)
				}
				if w.mustWrite(0, 1); !test.isIdle {
					defer w.startLoad().stop()
				}
				rebuild := &comparison{link: &link{stream: &stream{}, p: a.running.primary, ctx: w.ctx}}
				rebuild.peer.IsAsync, rebuild.isLosing = test.isAsync, test.isLosing

				w.mu.Unlock()
				defer w.mu.Lock()
				rebuild.startTurn()
				sleep(w.ctx, worked)
				start := time.Now()
				if rebuild.pace(); time.Since(start) != test.want {
					t.Errorf("the comparison pauses for %s, want %s", time.Since(start), test.want)
				}
			})
		})
	}
}
