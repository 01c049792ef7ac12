package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// slowApplier delays every command, rejects reports for the replica "stale", and records the size
// of each batch.
type slowApplier struct {
	mu    sync.Mutex
	sizes []int
	other int
	fail  error
}

func (l *slowApplier) Apply(_ context.Context, _ fsm.Meta, c fsm.Command) (fsm.Result, error) {
	time.Sleep(5 * time.Millisecond)
	l.mu.Lock()
	defer l.mu.Unlock()
	reports, ok := c.(*fsm.ReportReplicas)
	if !ok {
		l.other++
		return fsm.Result{ID: "other"}, nil
	}
	l.sizes = append(l.sizes, len(reports.Reports))
	result := fsm.Result{Index: uint64(len(l.sizes))}
	for _, r := range reports.Reports {
		var refused error
		if r.Replica == "stale" {
			refused = cairn.ErrStale
		}
		result.Each = append(result.Each, refused)
	}
	return result, l.fail
}

func newReport(id string) *fsm.ReportReplica {
	return &fsm.ReportReplica{Node: node1, Replica: cairn.ReplicaID(id)}
}

// The first report is sent immediately. Reports that arrive while it is in flight, or in the pause
// afterwards, are batched. Each caller receives its own result.
func TestConcurrentReportsAreBatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &slowApplier{}
		g := NewReportBatcher(log)
		var callers sync.WaitGroup
		call := func(id string, refused error) {
			callers.Go(func() {
				result, err := g.Apply(t.Context(), fsm.Meta{}, newReport(id))
				if err != nil || !errors.Is(result.Err, refused) || result.ID != id {
					t.Errorf("report of %s = %+v, %v; want rejected: %v", id, result, err, refused)
				}
			})
		}
		start := time.Now()
		call("first", nil)
		callers.Wait()
		if waited := time.Since(start); waited != 5*time.Millisecond {
			t.Errorf("the first report took %s", waited)
		}
		for i := range maxBatchSize {
			call(fmt.Sprint("r", i), nil)
		}
		synctest.Wait()
		call("stale", cairn.ErrStale)
		callers.Wait()
		time.Sleep(time.Second) // Let the batcher become idle.
		call("last", nil)
		callers.Wait()
		if got := fmt.Sprint(log.sizes); got != fmt.Sprint([]int{1, maxBatchSize, 1, 1}) {
			t.Errorf("unexpected batch sizes %s", got)
		}
		if result, err := g.Apply(t.Context(), fsm.Meta{}, &fsm.DeleteShare{}); err != nil || result.ID != "other" || log.other != 1 {
			t.Errorf("Apply(DeleteShare) = %+v, %v; want the command passed through", result, err)
		}
		time.Sleep(time.Second) // Let the batcher's goroutine exit.
	})
}

func TestReportBatcherReturnsErrors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := NewReportBatcher(&slowApplier{fail: cairn.ErrUnavailable})
		if _, err := g.Apply(t.Context(), fsm.Meta{}, newReport("r1")); !errors.Is(err, cairn.ErrUnavailable) {
			t.Errorf("Apply() without a leader = %v, want cairn.ErrUnavailable", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, err := g.Apply(ctx, fsm.Meta{}, newReport("r1")); !errors.Is(err, cairn.ErrUnknownOutcome) {
			t.Errorf("Apply() after the caller's deadline = %v, want cairn.ErrUnknownOutcome", err)
		}
		time.Sleep(time.Second)
	})
}
