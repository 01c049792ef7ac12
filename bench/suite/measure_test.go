package suite

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// rounds is the number of times that each measurement is repeated; the median is reported. Compared
// workloads alternate, so that a temporary slowdown of the machine affects all of them.
const rounds = 5

// sample holds the latency percentiles and the throughput of one load run.
type sample struct {
	p50, p99  time.Duration
	perSecond float64
}

func (s sample) String() string {
	return fmt.Sprintf("%s/s, p50 %s ms, p99 %s ms", formatMeasurement(s.perSecond), formatMeasurement(toMilliseconds(s.p50)), formatMeasurement(toMilliseconds(s.p99)))
}

// runLoad distributes the given total number of calls over concurrent clients. Each client makes
// its calls sequentially.
func runLoad(ctx context.Context, clients, calls int, call func(ctx context.Context, n int) error) (sample, error) {
	if calls == 0 {
		return sample{}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	var group sync.WaitGroup
	errs := make([]error, clients)
	took := make([]time.Duration, calls)
	began := time.Now()
	for client := range clients {
		group.Go(func() {
			for n := client; n < calls; n += clients {
				start := time.Now()
				if err := call(ctx, n); err != nil {
					errs[client] = err
					cancel()
					return
				}
				took[n] = time.Since(start)
			}
		})
	}
	group.Wait()
	elapsed := time.Since(began)
	for _, err := range errs {
		if err != nil {
			return sample{}, err
		}
	}
	slices.Sort(took)
	return sample{took[calls/2], took[calls*99/100], float64(calls) / elapsed.Seconds()}, nil
}

// measureRounds calls measure once per round and returns the results.
func measureRounds(measure func() float64) (figures []float64) {
	for range rounds {
		figures = append(figures, measure())
	}
	return figures
}

// mapToFloats extracts one number from each measurement.
func mapToFloats[T any](all []T, figure func(T) float64) (figures []float64) {
	for _, one := range all {
		figures = append(figures, figure(one))
	}
	return figures
}

// compareRates returns a report row with the ratio of Cairn's throughput to a baseline's, for each
// repetition of the benchmark. Comparing within one repetition cancels out noise that affected
// both.
func compareRates(what string, ours []sample, peer string, theirs []sample) row {
	one := row{title: what + ": rate against " + peer, unit: "×", detail: fmt.Sprintf("%v; %s: %v", medianSample(ours), peer, medianSample(theirs))}
	for i := range ours {
		one.figures = append(one.figures, ours[i].perSecond/theirs[i].perSecond)
	}
	return one
}

func toMilliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

func formatClientCount(n int) string {
	if n == 1 {
		return "1 client"
	}
	return fmt.Sprint(n, " clients")
}

// medianSample returns the median of each figure of the samples, computed independently.
func medianSample(samples []sample) sample {
	return sample{
		p50:       time.Duration(median(mapToFloats(samples, func(s sample) float64 { return float64(s.p50) }))),
		p99:       time.Duration(median(mapToFloats(samples, func(s sample) float64 { return float64(s.p99) }))),
		perSecond: median(mapToFloats(samples, func(s sample) float64 { return s.perSecond })),
	}
}
