package suite

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// rounds is how often everything is measured; the median counts. What is compared takes turns, so that a slow moment of the
// machine hurts all of it.
const rounds = 5

// sample is what clients saw that called something again and again.
type sample struct {
	p50, p99  time.Duration
	perSecond float64
}

func (s sample) String() string {
	return fmt.Sprintf("%s/s, p50 %s ms", short(s.perSecond), short(milliseconds(s.p50)))
}

// load has a number of clients make calls, calls in all, each client one after the other.
func load(ctx context.Context, clients, calls int, call func(ctx context.Context, n int) error) (sample, error) {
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

// inRounds measures once for each round.
func inRounds(measure func() float64) (figures []float64) {
	for range rounds {
		figures = append(figures, measure())
	}
	return figures
}

// each takes one figure from each measurement.
func each[T any](all []T, figure func(T) float64) (figures []float64) {
	for _, one := range all {
		figures = append(figures, figure(one))
	}
	return figures
}

// versus compares rates round by round: what disturbed a round is in both.
func versus(what string, ours []sample, peer string, theirs []sample) row {
	one := row{what: what + ": rate against " + peer, unit: "×", detail: fmt.Sprintf("%v; %s: %v", median(ours), peer, median(theirs))}
	for i := range ours {
		one.figures = append(one.figures, ours[i].perSecond/theirs[i].perSecond)
	}
	return one
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

func clientsText(n int) string {
	if n == 1 {
		return "1 client"
	}
	return fmt.Sprint(n, " clients")
}

// median is of p50 and of the rate, each by itself.
func median(samples []sample) sample {
	return sample{
		p50:       time.Duration(middle(each(samples, func(s sample) float64 { return float64(s.p50) }))),
		perSecond: middle(each(samples, func(s sample) float64 { return s.perSecond })),
	}
}
