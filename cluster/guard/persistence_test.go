package guard_test

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/cluster/guard"
)

// failingStore is a stable store whose next writes fail.
type failingStore struct {
	raft.StableStore
	writes int
}

func (f *failingStore) SetUint64(key []byte, value uint64) error {
	if f.writes > 0 {
		f.writes--
		return syscall.EIO
	}
	return f.StableStore.SetUint64(key, value)
}

// TestFailedTermWriteIsRetried checks that a failed term write, on which Raft would panic, is
// logged once and retried. The write completes when the disk recovers, and its goroutine exits if
// the engine stops.
func TestFailedTermWriteIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		stopped := make(chan struct{})
		disk := &failingStore{StableStore: raft.NewInmemStore(), writes: 5}
		vote := &guard.VoteStore{StableStore: disk, Persistence: guard.Persistence{Stopped: stopped, Logger: slog.New(slog.NewTextHandler(&log, nil))}}
		if err := vote.SetUint64([]byte("CurrentTerm"), 7); err != nil {
			t.Error(err)
		}
		if got, err := vote.GetUint64([]byte("CurrentTerm")); got != 7 || err != nil {
			t.Errorf("term %d, %v", got, err)
		}
		if lines := strings.Count(log.String(), "\n"); lines != 2 || !strings.Contains(log.String(), syscall.EIO.Error()) {
			t.Errorf("%d lines: %s", lines, log.String())
		}
		disk.writes = 1 << 30
		ended := make(chan error, 1)
		go func() {
			defer close(ended)
			ended <- vote.SetUint64([]byte("CurrentTerm"), 8)
		}()
		synctest.Wait()
		close(stopped)
		if err, answered := <-ended; answered {
			t.Errorf("the write returned %v to Raft after the engine stopped", err)
		}
		vote.Logger = nil
		if err := vote.SetUint64([]byte("CurrentTerm"), 9); !errors.Is(err, syscall.EIO) {
			t.Errorf("without a logger: %v", err)
		}
	})
}
