package server

import (
	"math"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/iostat"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newestSeries returns the series that ends last, or nil if all are empty. A sum uses its steps,
// because the nodes' clocks may be in different ones.
func newestSeries(queries []*historyQuery) (newest *peerv1.HistorySeries) {
	for _, q := range queries {
		if first := q.first(); len(first.GetValues()) > 0 && (newest == nil || first.GetBegan() > newest.GetBegan()) {
			newest = first
		}
	}
	return newest
}

// valueAt returns the value that series has in step i of axis, or NaN.
func valueAt(series, axis *peerv1.HistorySeries, i int) float64 {
	if series.GetStep() <= 0 {
		return math.NaN()
	}
	at := int64(i) + (axis.GetBegan()-series.GetBegan())/series.GetStep()
	if at < 0 || at >= int64(len(series.GetValues())) {
		return math.NaN()
	}
	return float64(series.GetValues()[at])
}

// newUnknownHistory returns a series with the steps of axis, all of them unknown.
func newUnknownHistory(what string, axis *peerv1.HistorySeries) *pb.History {
	return &pb.History{
		What: what, BeganAt: formatTimestamp(axis.GetBegan()), StepSeconds: axis.GetStep() / int64(time.Second),
		Values: slices.Repeat([]float64{-1}, len(axis.GetValues())),
	}
}

func newIOQuery(node cairn.NodeID, subject string) *historyQuery {
	return &historyQuery{node: node, names: iostat.SeriesNames(subject)}
}

// sumIOHistory adds up the I/O of replicas or nodes. A step is unknown if none was measured in it.
func sumIOHistory(queries []*historyQuery) (all []*pb.History) {
	axis := newestSeries(queries)
	if axis == nil {
		return nil
	}
	for _, what := range []string{"read_ops", "write_ops", "read_bytes", "write_bytes", "latency"} {
		all = append(all, newUnknownHistory(what, axis))
	}
	for i := range axis.GetValues() {
		var sum iostat.Amounts
		for _, q := range queries {
			if q.series == nil {
				continue
			}
			rates, ok := iostat.DecodeStep(func(series int) float64 { return valueAt(q.series[series], axis, i) })
			if !ok {
				continue
			}
			sum = sum.Add(rates)
			for j, value := range []float64{sum.ReadOps, sum.WriteOps, sum.ReadBytes, sum.WriteBytes, sum.Latency()} {
				all[j].Values[i] = value
			}
		}
	}
	return all
}

// sumPoolHistory adds up the used bytes of pools. A pool keeps its last value while its node is
// stopped. A pool without any values counts toward neither the usage nor the size.
func sumPoolHistory(pools []*spaceSeries) []*pb.History {
	axis := newestSeries(queriesOf(pools))
	if axis == nil {
		return nil
	}
	sum := newUnknownHistory("used", axis)
	for _, pool := range pools {
		used := -1.0
		for i := range sum.Values {
			if free := valueAt(pool.first(), axis, i); !math.IsNaN(free) {
				used = max(0, float64(pool.size)-free)
			}
			if used >= 0 {
				sum.Values[i] = max(0, sum.Values[i]) + used
			}
		}
		if used >= 0 {
			sum.Size += pool.size
		}
	}
	return []*pb.History{sum}
}
