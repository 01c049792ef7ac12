package changes

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn/drivers"
)

type sampledPages struct {
	pages sync.Map
	reads int
}

func (s *sampledPages) ReadPage(_ context.Context, p []byte, index int64) error {
	page, _ := s.pages.Load(index)
	copy(p, page.([]byte))
	s.reads++
	return nil
}

func (s *sampledPages) WritePage(_ context.Context, p []byte, index int64) error {
	s.pages.Store(index, slices.Clone(p))
	return nil
}

func TestEstimateReadsFewPages(t *testing.T) {
	const size, units = 4 << 40, 2048
	for name, stride := range map[string]int64{"adjacent": UnitSize, "at the start": 16 << 20, "everywhere": size / units} {
		t.Run(name, func(t *testing.T) {
			pages := &sampledPages{}
			cfg := Config{Pages: pages, Logger: slog.New(slog.DiscardHandler)}
			r := New(cfg)
			for i := range int64(units) {
				r.Add(drivers.Range{Start: i * stride, End: i*stride + 1})
			}
			if _, err := r.Store(t.Context(), func() error { return nil }); err != nil {
				t.Fatal(err)
			}
			if got := Estimate(t.Context(), New(cfg), r, size); got != units*UnitSize || pages.reads > 3*maxSamples {
				t.Errorf("the estimate is %d units after %d reads, want %d", got/UnitSize, pages.reads, units)
			}
		})
	}
}
