package nbd

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
)

func TestNewWriterWaitsForRequestsOfRevokedOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, nil)
		old, disk := f.mustConnect(writer), make(chan struct{})
		var first sync.Once
		f.guard.setCheck(func() error {
			isFirst := false
			if first.Do(func() { isFirst = true }); isFirst {
				<-disk // The old host's write has been admitted, and is slow.
			}
			return nil
		})
		go func() { _ = old.write(0, "old.") }() // Its connection is closed before the reply.
		synctest.Wait()

		f.spec.Rules = []cairn.AccessRule{userRule("reader", reader, cairn.AccessRW)}
		exported, written := make(chan error, 1), make(chan error, 1)
		go func() { _, err := f.e.Export(f.ctx, f.spec); exported <- err }()
		synctest.Wait()
		next := f.mustConnect(reader)
		go func() { written <- next.write(0, "new.") }()
		synctest.Wait()
		close(disk)
		f.must(<-exported)
		f.must(<-written)
		f.checkOnDisk(0, "new.")
	})
}
