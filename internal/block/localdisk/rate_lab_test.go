//go:build lab

package localdisk

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/iscsi/iscsitest"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

// TestLabRateLimit has a limit at which a second write waits for minutes, so it needs no clock.
func TestLabRateLimit(t *testing.T) {
	for _, target := range []string{"lio", "tgt"} {
		t.Run(target, func(t *testing.T) {
			n, rule := &labNode{T: t}, drivertest.VolumeRule("web1", cairn.AccessRW)
			disktest.Run(t, "modprobe", "-a", "target_core_mod", "target_core_file", "target_core_iblock", "iscsi_target_mod")
			n.spec = drivers.ExportSpec{
				ID: drivers.ExportID{Replica: "r1"}, Share: "0198c000-0000-7000-8000-0000000000b1", Epoch: 1, Size: 4 << 20,
				Root: filepath.Join(t.TempDir(), "disk"), Rules: []cairn.AccessRule{rule},
			}
			var err error
			n.file, err = os.Create(n.spec.Root)
			n.must(err)
			n.must(n.file.Truncate(n.spec.Size))
			n.start(target)
			n.exportWithNewPrimary()
			setRate := func(rate cairn.Rate) { n.spec.Rate = rate; n.export() }
			session, poll := n.write(rule), time.Tick(10*time.Millisecond)
			startThrottledWrite := func() <-chan bool {
				setRate(cairn.Rate{Bytes: 1})
				_, err := session.Write(0, 512, 'a')
				n.must(err)
				n.primary.takeCalls()
				isWritten := make(chan bool, 1)
				go func() {
					status, err := session.Write(0, 512, 'b')
					isWritten <- status == iscsitest.StatusGood && err == nil
				}()
				for ; !n.device.executor.Limiter.HasWaiters(); <-poll {
					if len(isWritten) > 0 {
						t.Fatal("the write was not limited")
					}
				}
				n.expectCalls("")
				return isWritten
			}

			t.Log("a higher limit applies to the open session")
			isWritten := startThrottledWrite()
			if setRate(cairn.Rate{Operations: 1000}); !<-isWritten {
				t.Fatal("the waiting write has failed")
			}

			t.Log("a large request counts once")
			n.device.updateQueue()
			disktest.Run(t, "dd", "if=/dev/zero", "of="+n.device.path, "bs=512K", "count=1", "oflag=direct")
			n.expectCalls("write 524288 at 0")

			t.Log("the limit does not delay a snapshot")
			isWritten = startThrottledWrite()
			resume, err := n.exporter.Quiesce(t.Context(), n.spec.ID)
			if n.must(err); <-isWritten {
				t.Error("the host got a response to a write that the primary did not execute")
			}
			resume()

			setRate(cairn.Rate{Operations: 1000})
			n.device.updateQueue()
			n.must(n.exporter.Close())
			if got, err := os.ReadFile(n.device.queuePath("nomerges")); strings.TrimSpace(string(got)) != "0" {
				t.Errorf("the free device has nomerges=%s, %v", got, err)
			}
		})
	}
}
