package ganesha_test

import (
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/ganesha"
	"github.com/cairn-storage/cairn/drivers/nfs/compound"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestNativeGracePeriodStartsAgainAfterStall(t *testing.T) {
	n := newNativeFixture(t)
	volume := disktest.Mount(t, disktest.Formatted(t, "ext4"))
	n.config.Grace = 30 * time.Second // Allow for a slow restart on a busy machine.
	n.config.Dedicated = &ganesha.Dedicated{Port: n.config.Port, Owner: "share", RecoveryDir: volume}
	failOver := func() {
		n.requireNoError(n.e.Close())
		n.openExporter()
		n.mustExport(n.spec)
	}
	failOver()
	ann := client{ctx: n.ctx, t: t, addr: fmt.Sprintf("127.0.0.1:%d", n.config.Port), name: "ann", path: []string{"srv", "cairn", string(shareID)}}
	ann.connect()
	ann.mustLock("hello")

	failOver()
	disktest.Run(t, "fsfreeze", "--freeze", volume)
	thaw := sync.OnceFunc(func() { disktest.Run(t, "fsfreeze", "--unfreeze", volume) })
	defer thaw()
	for pid, expired := n.e.PID(), time.After(n.config.Grace); syscall.Kill(pid, 0) == nil; {
		select {
		case <-expired:
			t.Fatal("the grace period has expired during the stall")
		case <-time.After(100 * time.Millisecond):
		}
	}
	thaw()
	ann.connect()
	state, status := ann.openFile("hello", true)
	if status == compound.OK {
		status = ann.lockFile("hello", state, true)
	}
	if status != compound.OK {
		t.Errorf("reclaim after the stall: status %d", status)
	}
}
