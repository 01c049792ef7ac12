package dir_test

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// BenchmarkVolumes measures the cost per volume of Create, Stat and reopening, in pools of 10, 100
// and 1,000 volumes. Each "x10" metric is the ratio to the cost with 10 volumes.
func BenchmarkVolumes(b *testing.B) {
	costs := make(map[string]time.Duration) // cost per volume with 10 volumes
	for _, count := range []int{10, 100, 1000} {
		b.Run(fmt.Sprint(count), func(b *testing.B) {
			spent := make(map[string]time.Duration)
			for b.Loop() {
				measureVolumeOps(b, count, func(what string, do func()) {
					start := time.Now()
					do()
					spent[what] += time.Since(start)
				})
			}
			for what, all := range spent {
				each := all / time.Duration(b.N*count)
				if count == 10 {
					costs[what] = each
				}
				b.ReportMetric(float64(each.Microseconds()), what+"-µs")
				b.ReportMetric(float64(each)/float64(costs[what]), what+"-x10")
			}
		})
	}
}

func measureVolumeOps(b *testing.B, count int, measure func(string, func())) {
	config := dir.Config{Path: b.TempDir(), PoolID: "n1/data", Logger: slog.New(slog.DiscardHandler)}
	p, err := dir.Open(b.Context(), config)
	if err != nil {
		b.Fatal(err)
	}
	each := func(do func(cairn.ReplicaID) error) func() {
		return func() {
			for i := range count {
				if err := do(cairn.ReplicaID(fmt.Sprint("r", i))); err != nil {
					b.Fatal(err)
				}
			}
		}
	}
	stat := func(id cairn.ReplicaID) error { _, err := p.Stat(b.Context(), id); return err }
	measure("create", each(func(id cairn.ReplicaID) error {
		_, err := p.Create(b.Context(), drivers.CreateSpec{ID: id, Epoch: 1, Size: gib, Format: cairn.FormatBlock})
		return err
	}))
	measure("look", each(stat))
	if err := p.Close(); err != nil {
		b.Fatal(err)
	}
	measure("restart", func() {
		if p, err = dir.Open(b.Context(), config); err != nil {
			b.Fatal(err)
		}
		each(stat)()
	})
	if err := p.Close(); err != nil {
		b.Fatal(err)
	}
}

// BenchmarkRounds measures replication rounds on the file system of the temporary directory.
// Without reflinks, each round reads the whole volume.
func BenchmarkRounds(b *testing.B) {
	p, err := dir.Open(b.Context(), dir.Config{Path: b.TempDir(), PoolID: "n1/data", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	drivertest.BenchmarkRounds(b, p, gib)
}
