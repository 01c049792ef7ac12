package replica

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	// batchInterval is the pause between two batches from one node, which limits them to fifty per
	// second however many replicas change. Each batch is a log entry that delays other commands.
	// The first report after an idle period is sent immediately.
	batchInterval = 20 * time.Millisecond
	// maxBatchSize limits the reports in one command, so that its entry stays well below Raft's
	// message size.
	maxBatchSize = 256
)

// ReportBatcher is an Applier that combines concurrent replica reports into one command. Each
// caller receives the result of its own report. Other commands pass through unchanged.
type ReportBatcher struct {
	// Timeout bounds each proposal. A proposal continues even if its callers stop waiting.
	Timeout time.Duration

	applier Applier

	mu      sync.Mutex
	busy    bool
	waiting []*pendingReport
}

type pendingReport struct {
	meta   fsm.Meta
	report *fsm.ReportReplica
	done   chan struct{} // Closed once result and err are set.
	result fsm.Result
	err    error
}

// NewReportBatcher returns a ReportBatcher that proposes through applier.
func NewReportBatcher(applier Applier) *ReportBatcher {
	return &ReportBatcher{Timeout: 10 * time.Second, applier: applier}
}

// Apply implements Applier.
func (g *ReportBatcher) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	report, ok := c.(*fsm.ReportReplica)
	if !ok {
		return g.applier.Apply(ctx, meta, c)
	}
	pending := &pendingReport{meta: meta, report: report, done: make(chan struct{})}
	g.mu.Lock()
	g.waiting = append(g.waiting, pending)
	if !g.busy {
		g.busy = true
		go g.sendLoop()
	}
	g.mu.Unlock()
	select {
	case <-pending.done:
		return pending.result, pending.err
	case <-ctx.Done():
		return fsm.Result{}, fmt.Errorf("report: %w: %w", ctx.Err(), cairn.ErrUnknownOutcome)
	}
}

// sendLoop sends batches until the queue is empty. At most one sendLoop runs at a time.
func (g *ReportBatcher) sendLoop() {
	for {
		g.mu.Lock()
		batch := g.waiting
		if len(batch) > maxBatchSize {
			batch = batch[:maxBatchSize]
		}
		g.waiting = g.waiting[len(batch):]
		g.busy = len(batch) > 0
		g.mu.Unlock()
		if len(batch) == 0 {
			return
		}
		g.sendBatch(batch)
		time.Sleep(batchInterval)
	}
}

// sendBatch proposes the batch as one command and delivers each caller's result.
func (g *ReportBatcher) sendBatch(batch []*pendingReport) {
	ctx, cancel := context.WithTimeout(context.Background(), g.Timeout)
	defer cancel()
	c := &fsm.ReportReplicas{Node: batch[0].report.Node, Reports: make([]fsm.ReportReplica, len(batch))}
	for i, pending := range batch {
		c.Reports[i] = *pending.report
	}
	result, err := g.applier.Apply(ctx, batch[len(batch)-1].meta, c)
	if err == nil && result.Err == nil && len(result.Each) != len(batch) {
		err = fmt.Errorf("reports: got %d results for %d reports: %w", len(result.Each), len(batch), cairn.ErrUnknownOutcome)
	}
	for i, pending := range batch {
		pending.result, pending.err = fsm.Result{ID: string(pending.report.Replica), Index: result.Index, Err: result.Err}, err
		if err == nil && result.Err == nil {
			pending.result.Err = result.Each[i]
		}
		close(pending.done)
	}
}
