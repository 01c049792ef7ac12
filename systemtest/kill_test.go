package systemtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

const (
	// minKills is the minimum number of processes that TestClusterConvergesAfterRandomKills kills.
	minKills = 24
	// convergenceTimeout is how long the cluster may take to converge after a fault.
	convergenceTimeout = 30 * time.Second
)

// TestClusterConvergesAfterRandomKills kills servers with SIGKILL at random moments while clients
// create, resize, snapshot and delete shares and write files. Afterwards the cluster must converge,
// every acknowledged file must exist, and the pools must match the replicated state exactly.
func TestClusterConvergesAfterRandomKills(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	seed := testseed.Get(t)
	docs := c.createShare("docs", "1GiB")
	l := startLoad(c, docs, seed)
	random := rand.New(rand.NewPCG(seed, 0))
	killed := 0
	for killed < minKills {
		l.awaitOperations(random.IntN(20))
		sleepContext(t.Context(), time.Duration(random.IntN(20_000))*time.Microsecond)
		victims := slices.Clone(c.Servers())
		random.Shuffle(len(victims), func(i, j int) { victims[i], victims[j] = victims[j], victims[i] })
		victims = victims[:[]int{1, 1, 1, 1, 2, 3}[random.IntN(6)]]
		for _, s := range victims {
			c.mustSucceed(s.Kill())
			killed++
		}
		sleepContext(t.Context(), time.Duration(random.IntN(500))*time.Millisecond)
		for _, s := range victims {
			c.mustSucceed(s.Start())
		}
		// In half of the rounds, do not wait, so that the next kill can hit a server during
		// startup.
		if random.IntN(2) == 0 {
			for _, s := range victims {
				c.mustSucceed(c.AwaitUp(t.Context(), s))
			}
		}
	}
	files := l.stopAndWait()
	began := time.Now()
	c.waitUntil(convergenceTimeout, "convergence after the kills", c.isConverged)
	t.Logf("%d kills, %s; converged after %s", killed, l, time.Since(began).Round(time.Millisecond))
	for name, content := range files {
		got, err := readDAVFile(t.Context(), docs.files, name)
		if err != nil || string(got) != content {
			t.Errorf("%s was acknowledged and now reads %q (%v), want %q", name, got, err, content)
		}
	}
	c.awaitSameState()
}

// sleepContext sleeps for d or until ctx is done. Tests use it to vary the moment of a kill.
func sleepContext(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

// isConverged reports whether all servers are up and have the same state, every share and snapshot
// is available and healthy, no task is running, and each pool contains exactly the replicas and
// snapshots that the state assigns to it.
func (c *cluster) isConverged(ctx context.Context) (bool, error) {
	if err := c.EmptyBin(ctx); err != nil {
		return false, err
	}
	for _, s := range c.Servers() {
		node, err := c.Node(ctx, s, s.Name)
		if err != nil || node.GetState() != "up" {
			return false, fmt.Errorf("%s is %q: %w", s.Name, node.GetState(), err)
		}
	}
	want, err := c.expectedPoolObjects(ctx)
	if err != nil {
		return false, err
	}
	for _, s := range c.Servers() {
		got, err := s.ListPoolContents()
		if err != nil {
			return false, err
		}
		slices.Sort(want[s.Name])
		if !slices.Equal(got, want[s.Name]) {
			return false, fmt.Errorf("the pool of %s contains\n  %v\nbut the state expects\n  %v", s.Name, got, want[s.Name])
		}
	}
	state, err := c.Agree(ctx)
	return state.Index > 0, err
}
