package systemtest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/failpoint"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// failpointKills is the environment variable that selects the failpoints to kill at: a count,
// "all", or a substring of their names. `make failpoints` sets it and builds the test binary.
const failpointKills = "CAIRN_FAILPOINT_KILLS"

// Paths of the failpoint-enabled binary and of its list of failpoints. `make failpoints` creates
// both.
const (
	failpointBinary = "../bin/cairn-failpoints"
	failpointList   = "../bin/failpoints.txt"
)

// scenario is a workload during which one server is killed. Every run performs the same steps, so
// that it reaches the same failpoints.
type scenario interface {
	// runWorkload performs the workload once. Its context is cancelled when a server has been
	// killed.
	runWorkload(ctx context.Context) error
	// verifyRecovery restarts dead servers and checks that the cluster converges without data loss.
	verifyRecovery()
}

// TestFailpoints sends SIGKILL at each selected failpoint in four scenarios: cluster
// initialization, a join, a single server, and one of three servers. After each kill, the cluster
// must converge and keep all acknowledged changes. The pools' contents must match the replicated
// state, which must be equal on all servers. Every failpoint must be reached by at least one
// scenario.
func TestFailpoints(t *testing.T) {
	kills := os.Getenv(failpointKills)
	if kills == "" {
		t.Skip("needs a failpoint binary: make failpoints")
	}
	p := loadFailpoints(t)
	seed := testseed.Get(t)
	random := rand.New(rand.NewPCG(seed, 0))
	var all []killRecord
	missing := slices.DeleteFunc(slices.Clone(p.all), func(name string) bool { return needsRoot(name) || isRotationStep(name) })
	for _, kind := range []struct {
		name  string
		begin func(t *testing.T) scenario
	}{
		{"birth", func(t *testing.T) scenario { return &bootstrapScenario{t: t, points: p} }},
		{"join", func(t *testing.T) scenario { return &bootstrapScenario{t: t, points: p, joinOnly: true} }},
		{"one", func(t *testing.T) scenario { return newWorkloadScenario(t, p, 1) }},
		{"three", func(t *testing.T) scenario { return newWorkloadScenario(t, p, 3) }},
	} {
		t.Run(kind.name, func(t *testing.T) {
			h := kind.begin(t)
			reached := p.findReachedFailpoints(t, h)
			t.Logf("%d of %d failpoints reached", len(reached), len(p.all))
			missing = slices.DeleteFunc(missing, func(name string) bool { return slices.Contains(reached, name) })
			for _, name := range p.selectFailpoints(t, random, kills, reached) {
				p.testKillAtFailpoint(t, h, name)
				all = append(all, killRecord{kind.name, name})
			}
		})
	}
	if len(missing) > 0 && !t.Failed() {
		t.Errorf("%d failpoints were not reached: %s", len(missing), strings.Join(missing, " "))
	}
	t.Logf("killed at %d points, of %d failpoints", len(all), len(p.all))
}

type killRecord struct{ scenario, point string }

// failpointSet holds the failpoint names of the test binary and the directory that controls them.
type failpointSet struct {
	dir string
	all []string
}

func loadFailpoints(t *testing.T) *failpointSet {
	t.Helper()
	text, err := os.ReadFile(failpointList)
	if err == nil {
		_, err = os.Stat(failpointBinary)
	}
	if err != nil {
		t.Fatalf("%v: run make failpoints", err)
	}
	p := &failpointSet{t.TempDir(), strings.Fields(string(text))}
	t.Setenv(failpoint.Variable, p.dir)
	return p
}

// selectFailpoints chooses the failpoints at which one scenario kills a server. The kills argument
// is "all", a substring of failpoint names, or a total count. A count is divided evenly among the
// five scenarios.
func (p *failpointSet) selectFailpoints(t *testing.T, random *rand.Rand, kills string, reached []string) []string {
	shard := testshard.Select(t, p.all)
	reached = slices.DeleteFunc(reached, func(name string) bool { return !slices.Contains(shard, name) })
	random.Shuffle(len(reached), func(i, j int) { reached[i], reached[j] = reached[j], reached[i] })
	if n, err := strconv.Atoi(kills); err == nil {
		return reached[:min(len(reached), (n+4)/5)]
	}
	slices.Sort(reached)
	return slices.DeleteFunc(reached, func(name string) bool { return kills != "all" && !strings.Contains(name, kills) })
}

// findReachedFailpoints runs a scenario without a kill and returns the failpoints that it reaches.
func (p *failpointSet) findReachedFailpoints(t *testing.T, h scenario) []string {
	t.Helper()
	file := filepath.Join(p.dir, failpoint.Reached)
	if err := os.RemoveAll(file); err != nil {
		t.Fatal(err)
	}
	if err := h.runWorkload(t.Context()); err != nil {
		t.Fatalf("the workload failed without a kill: %v", err)
	}
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	h.verifyRecovery()
	reached := strings.Fields(string(text))
	slices.Sort(reached)
	reached = slices.Compact(reached)
	for _, name := range reached {
		if !slices.Contains(p.all, name) {
			t.Errorf("failpoint %s was reached but is not in the list; add its value to the comment", name)
		}
	}
	return reached
}

// errKilled cancels the scenario when a process has been killed at the armed failpoint.
var errKilled = errors.New("killed at a failpoint")

// errRetryFailed wraps the error of a step that failed again when it was retried after a failpoint
// killed a process.
var errRetryFailed = errors.New("after the kill")

// testKillAtFailpoint arms the named failpoint, runs the scenario, and verifies the recovery. The
// first process that reaches the failpoint dies.
func (p *failpointSet) testKillAtFailpoint(t *testing.T, h scenario, name string) {
	t.Helper()
	startedAt := time.Now()
	if err := os.WriteFile(filepath.Join(p.dir, failpoint.Armed), []byte(name), 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancelCause(t.Context())
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		for p.killedPID() == 0 && ctx.Err() == nil {
			sleepContext(ctx, 5*time.Millisecond)
		}
		cancel(errKilled)
	}()
	err := h.runWorkload(ctx)
	if p.killedPID() == 0 && err == nil {
		sleepContext(t.Context(), time.Second) // Background work may reach the failpoint after the last response.
	}
	cancel(nil)
	<-watched
	if errors.Is(err, errRetryFailed) {
		t.Fatalf("%s: %v", name, err)
	}
	if p.killedPID() == 0 {
		t.Fatalf("failpoint %s was not reached in this run: %v", name, err)
	}
	h.verifyRecovery()
	if err := os.Remove(p.killMarkerPath()); err != nil {
		t.Fatal(err)
	}
	t.Logf("%s: %s", name, time.Since(startedAt).Round(100*time.Millisecond))
	if t.Failed() {
		t.Fatalf("%s: stopping after a failure at this failpoint", name)
	}
}

// suspendFailpointsIf disables failpoints until the returned function is called: no process is
// killed, and the failpoints reached meanwhile do not count. It does nothing if shouldSuspend is
// false.
func (p *failpointSet) suspendFailpointsIf(shouldSuspend bool) (release func() error, err error) {
	armed, reached := filepath.Join(p.dir, failpoint.Armed), filepath.Join(p.dir, failpoint.Reached)
	if !shouldSuspend {
		return func() error { return nil }, nil
	}
	if err := os.Rename(armed, armed+".held"); errors.Is(err, os.ErrNotExist) {
		return func() error { return os.RemoveAll(reached) }, nil
	} else if err != nil {
		return nil, err
	}
	return func() error { return os.Rename(armed+".held", armed) }, nil
}

func (p *failpointSet) killMarkerPath() string {
	found, _ := filepath.Glob(filepath.Join(p.dir, failpoint.Killed+"*")) // The pattern is valid, so Glob cannot fail.
	if len(found) == 0 {
		return ""
	}
	return found[0]
}

// killedPID returns the ID of the process that died at the armed failpoint, or 0 if none has.
func (p *failpointSet) killedPID() int {
	_, number, _ := strings.Cut(filepath.Base(p.killMarkerPath()), failpoint.Killed)
	pid, _ := strconv.Atoi(number) // If no process was killed, number is empty and Atoi returns 0.
	return pid
}

// restartDeadServers waits for the killed process to exit, and then restarts every server that is
// not running.
func (p *failpointSet) restartDeadServers(c *cluster) {
	c.t.Helper()
	c.waitUntil(30*time.Second, "the killed process to exit", func(context.Context) (bool, error) {
		return !slices.ContainsFunc(c.Servers(), func(s *local.Server) bool { return s.Started() && s.Pid() == p.killedPID() && s.Running() }), nil
	})
	var dead []*local.Server
	for _, s := range c.Servers() {
		if s.Started() && !s.Running() {
			c.mustSucceed(s.Start())
			dead = append(dead, s)
		}
	}
	for _, s := range dead {
		c.mustSucceed(c.AwaitUp(c.t.Context(), s))
	}
}

// bootstrapScenario initializes a cluster on one server and joins a second server. Each run creates
// a new cluster.
type bootstrapScenario struct {
	t      *testing.T
	points *failpointSet
	// joinOnly arms the failpoint only for the join. The kill then hits the second server, or the
	// first server while it handles the join.
	joinOnly bool
	c        *cluster
}

func (b *bootstrapScenario) runWorkload(untilKill context.Context) error {
	if b.c != nil {
		if err := b.c.Close(); err != nil {
			return err
		}
	}
	dir := b.t.TempDir()
	inner, err := local.New(local.Config{Dir: dir, Executable: failpointBinary, PoolSize: "10GiB"})
	if err != nil {
		return err
	}
	b.t.Cleanup(func() {
		if err := inner.Close(); err != nil {
			b.t.Error(err)
		}
	})
	b.c = &cluster{inner, b.t}
	release, err := b.points.suspendFailpointsIf(b.joinOnly)
	if err != nil {
		return err
	}
	b.t.Cleanup(func() {
		if b.t.Failed() && b.c.Cluster == inner {
			b.c.printLogTails()
		}
	})
	first, err := b.c.Prepare()
	if err != nil {
		return err
	}
	// A kill does not cancel this scenario: the killed process is restarted and the step is
	// retried.
	ctx := b.t.Context()
	if err := b.retryAfterKill(func() error {
		return b.c.RunWithoutClientConfig(ctx, nil, "cluster", "init", "--config", first.File, "--out", filepath.Join(dir, "admin.toml"))
	}); err != nil {
		return err
	}
	if err := b.awaitThroughKill(untilKill, func(ctx context.Context) error { return b.ensureStarted(ctx, first) }); err != nil {
		return err
	}
	second, err := b.c.Prepare()
	if err != nil {
		return err
	}
	var token string
	if err := b.retryAfterKill(func() (err error) { token, err = b.c.Token(ctx, second.Name); return err }); err != nil {
		return err
	}
	if err := release(); err != nil {
		return err
	}
	if err := b.retryAfterKill(func() error { return b.c.Enrol(ctx, second, token) }); err != nil {
		return err
	}
	if err := b.awaitThroughKill(untilKill, func(ctx context.Context) error { return b.ensureStarted(ctx, second) }); err != nil {
		return err
	}
	return b.awaitThroughKill(untilKill, func(ctx context.Context) error { return b.c.AwaitVoters(ctx, 2) })
}

func (b *bootstrapScenario) ensureStarted(ctx context.Context, s *local.Server) error {
	if !s.Running() {
		if err := s.Start(); err != nil {
			return err
		}
	}
	return b.c.AwaitUp(ctx, s)
}

// awaitThroughKill is retryAfterKill for a wait. The kill ends the first attempt, which would
// otherwise wait for the dead server until it times out.
func (b *bootstrapScenario) awaitThroughKill(untilKill context.Context, wait func(context.Context) error) error {
	return b.retryAfterKill(func() error {
		if b.points.killedPID() == 0 {
			return wait(untilKill)
		}
		return wait(b.t.Context())
	})
}

// retryAfterKill calls the do function, and calls it once more if a failpoint killed a process
// during the first attempt. The retry must succeed without any manual repair.
func (b *bootstrapScenario) retryAfterKill(do func() error) error {
	before := b.points.killedPID()
	err := do()
	if err == nil || b.points.killedPID() == before {
		return err
	}
	b.points.restartDeadServers(b.c)
	if err := do(); err != nil {
		return fmt.Errorf("%w: %w", errRetryFailed, err)
	}
	return nil
}

func (b *bootstrapScenario) verifyRecovery() {
	b.t.Helper()
	b.points.restartDeadServers(b.c)
	b.c.mustSucceed(b.c.AwaitVoters(b.t.Context(), 2))
	b.c.waitUntil(convergenceTimeout, "convergence after the kill", b.c.isConvergedWithReplicas)
	dir := filepath.Dir(b.c.Servers()[0].Dir)
	err := filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
		if entry.Name() == "snapshots" && strings.HasSuffix(filepath.Dir(path), "raft") {
			return filepath.SkipDir // A Raft snapshot may be in progress.
		}
		if err == nil && strings.HasSuffix(path, ".tmp") {
			b.t.Errorf("%s was left behind", path)
		}
		return err
	})
	b.c.mustSucceed(err)
}
