package loops

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestFlushFailureEndsWhenItIsNoLongerListed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker, lists := new(Tracker), make(chan map[cairn.ReplicaID]error)
		go tracker.WatchFlushes(t.Context(), func() map[cairn.ReplicaID]error { return <-lists })
		for _, list := range []map[cairn.ReplicaID]error{{"r1": cairn.ErrNoSpace}, {"r2": cairn.ErrNoSpace}, nil} {
			lists <- list
			synctest.Wait()
			if got := tracker.failingLoops(time.Now()); len(got) != len(list) {
				t.Errorf("got %v, want %v", got, list)
			}
		}
	})
}
