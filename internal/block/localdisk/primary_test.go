package localdisk

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// testPrimary records its calls and writes to one file. Package mirror tests the real one.
type testPrimary struct {
	drivers.Primary
	file io.WriterAt
	// isStopped makes every call return cairn.ErrStale.
	isStopped atomic.Bool
	// beforeRead is called while a read waits for overlapping writes.
	beforeRead func()

	mu    sync.Mutex
	calls []string
}

func (p *testPrimary) record(format string, args ...any) error {
	if p.isStopped.Load() {
		return cairn.ErrStale
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls = append(p.calls, fmt.Sprintf(format, args...))
	return nil
}

func (p *testPrimary) takeCalls() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	calls := strings.Join(p.calls, "; ")
	p.calls = nil
	return calls
}

func (p *testPrimary) Write(_ context.Context, data []byte, offset int64) error {
	err := p.record("write %d at %d", len(data), offset)
	if err == nil && p.file != nil {
		_, err = p.file.WriteAt(data, offset)
	}
	return err
}

func (p *testPrimary) Zero(_ context.Context, r drivers.Range, mayPunch bool) error {
	return p.record("zero %v punch=%t", r, mayPunch)
}

func (p *testPrimary) Flush(context.Context) error { return p.record("flush") }

func (p *testPrimary) View(_ context.Context, r drivers.Range, read func() error) error {
	if err := p.record("view %v", r); err != nil {
		return err
	}
	if p.beforeRead != nil {
		p.beforeRead()
	}
	return read()
}

func (p *testPrimary) Repair(_ context.Context, data []byte, _ int64) error {
	copy(data, "good")
	return p.record("repair")
}

type testGuard struct{ hasNoLease atomic.Bool }

func (g *testGuard) Check(cairn.ReplicaID, uint64) error {
	if g.hasNoLease.Load() {
		return cairn.ErrUnavailable
	}
	return nil
}
