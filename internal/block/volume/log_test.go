package volume

import (
	"os"
	"testing"
)

func TestFlushReportsDeletedLog(t *testing.T) {
	pool, _, _ := createLayeredSums(t)
	reports := 0
	store, err := OpenStore(t.Context(), Config{Pool: pool, Replica: testReplica, Writers: make(chan struct{}, 1), LostLog: func() { reports++ }})
	must(t, err)
	defer store.Close()
	log, err := store.CreateLog(t.Context())
	must(t, err)
	defer log.Close()
	must(t, log.Flush(t.Context()))
	must(t, os.Remove(log.File.Name()))
	if must(t, log.Flush(t.Context())); reports != 1 {
		t.Errorf("the owner has %d reports, want 1", reports)
	}
}
