package drivertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/testkit/testshard"
)

// defaultEvery makes CrashSweep test one in three crash points by default.
const defaultEvery = 3

// sweepTimeout is the default timeout of one scenario at one crash point.
const sweepTimeout = time.Minute

// Report is the result of a sweep.
type Report struct {
	Scenarios int // number of scenarios run
	// Points is the number of crash points selected. There is one before and one after each step of
	// a scenario.
	Points   int
	Covered  int      // number of points at which the crash was actually injected
	Skipped  []string // scenarios that need a capability that the pool lacks
	Failures []string
}

// everyEnv names the environment variable that makes a sweep test one in N crash points.
const everyEnv = "CAIRN_SWEEP_EVERY"

// SweepSampleInterval returns N such that a sweep should test one in N crash points: the value of
// CAIRN_SWEEP_EVERY if it is set, otherwise fallback. The fallback should be suitable for a quick
// test run.
func SweepSampleInterval(t *testing.T, fallback int) int {
	t.Helper()
	set, ok := os.LookupEnv(everyEnv)
	if !ok {
		return fallback
	}
	every, err := strconv.Atoi(set)
	if err != nil || every < 1 {
		t.Fatalf("%s=%q: want a positive integer; 1 tests every crash point", everyEnv, set)
	}
	return every
}

// CrashSweep runs Sweep and reports each failure as a test error.
func CrashSweep(t *testing.T, h Harness) {
	seed := testseed.Get(t)
	h.Every = SweepSampleInterval(t, cmp.Or(h.Every, defaultEvery))
	scenarioRate, pointRate := splitSampleRate(h.Every)
	t.Logf("crash sweep CAIRN_SEED=%d, one crash point in %d, of one scenario in %d", seed, pointRate, scenarioRate)
	report := Sweep(t, h, seed)
	t.Logf("crash points covered: %d of %d in %d scenarios, %d scenarios skipped %v",
		report.Covered, report.Points, report.Scenarios, len(report.Skipped), report.Skipped)
	if report.Covered != report.Points || report.Points == 0 {
		t.Errorf("crash points covered: %d of %d", report.Covered, report.Points)
	}
	for _, failure := range report.Failures {
		t.Error(failure)
	}
}

// Sweep tests recovery from crashes. It runs each scenario once to count its steps, and then once
// per crash point, before and after each step. After each crash it checks the storage, crashes the
// retry at a random step, reopens the pool, retries the action, and compares the result with the
// clean run.
//
// Sweep tests one in h.Every crash points; seed determines all random choices. Failures go into the
// report, not to t.
func Sweep(t *testing.T, h Harness, seed uint64) Report {
	return sweepScenarios(t, h, seed, (*sweeper).crashAtEachPoint)
}

// sweepScenarios runs a sample of the scenarios. It runs each one without faults first, and then
// passes the number of steps and the resulting state to the inject function.
func sweepScenarios(t *testing.T, h Harness, seed uint64, inject func(s *sweeper, steps int, want Observation)) Report {
	scenarioRate, pointRate := splitSampleRate(h.Every)
	scenarios, shard := crashScenariosFor(h.Data), testshard.Get(t)
	wanted := int64((len(scenarios) + scenarioRate - 1) / scenarioRate)
	var swept atomic.Int64 // number of scenarios with at least one tested point
	sweepers := make([]sweeper, len(scenarios))
	var running errgroup.Group
	running.SetLimit(runtime.GOMAXPROCS(0))
	for _, at := range rand.New(rand.NewPCG(seed, uint64(len(scenarios)))).Perm(len(scenarios)) {
		running.Go(func() error {
			if swept.Load() >= wanted {
				return nil
			}
			s := &sweepers[at]
			*s = sweeper{t: t, h: h, sc: scenarios[at], every: pointRate, r: rand.New(rand.NewPCG(seed, uint64(at)))}
			// Two shards divide a scenario's points, because a few scenarios have most of them. Each
			// further shard would repeat the run without faults, which costs half as much as a point.
			s.isInShard = func(point int) bool { return shard.Has(2*at + point%2) }
			if !s.isInShard(0) && !s.isInShard(1) {
				return nil
			}
			s.injectFaultsIntoScenario(inject)
			if s.report.Points > 0 {
				swept.Add(1)
				t.Logf("%s: %d of %d", s.sc.name, s.report.Covered, s.report.Points)
			}
			return nil
		})
	}
	_ = running.Wait() // The goroutines return no errors; failures are in the reports.
	var report Report
	for _, s := range sweepers {
		report.Scenarios += s.report.Scenarios
		report.Points += s.report.Points
		report.Covered += s.report.Covered
		report.Skipped = append(report.Skipped, s.report.Skipped...)
		report.Failures = append(report.Failures, s.report.Failures...)
	}
	return report
}

// splitSampleRate factors the sampling interval "one in every N crash points" into two intervals:
// one for choosing scenarios, and one for the crash points within each scenario. Skipping a whole
// scenario also saves its crash-free reference run.
func splitSampleRate(every int) (scenarioRate, pointRate int) {
	scenarioRate = max(1, int(math.Sqrt(float64(every))))
	return scenarioRate, max(1, every/scenarioRate)
}

// sweeper injects faults into one scenario.
type sweeper struct {
	t      *testing.T
	h      Harness
	sc     scenario
	every  int // test one in this many crash points
	r      *rand.Rand
	report Report

	isInShard func(point int) bool
}

func (s *sweeper) failf(format string, args ...any) {
	s.report.Failures = append(s.report.Failures, s.sc.name+": "+fmt.Sprintf(format, args...))
}

func (s *sweeper) injectFaultsIntoScenario(inject func(s *sweeper, steps int, want Observation)) {
	var want Observation
	counter := &crasher{}
	err := s.withFreshScenario(func(tr *trial) error {
		var err error
		if want, err = tr.runActionAndObservePool(counter); err != nil {
			return err
		}
		return tr.checkCrashFreeRun(want)
	})
	if errors.Is(err, cairn.ErrNotSupported) {
		s.report.Skipped = append(s.report.Skipped, s.sc.name)
		return
	}
	s.report.Scenarios++
	if err != nil {
		s.failf("without a crash: %v", err)
		return
	}
	inject(s, len(counter.names), want)
}

// sampleCrashPoints returns a sorted random sample of one in s.every of the shard's points in [0, n).
func (s *sweeper) sampleCrashPoints(n int) []int {
	points := slices.DeleteFunc(s.r.Perm(n), func(point int) bool { return !s.isInShard(point) })
	points = points[:(len(points)+s.every-1)/s.every]
	slices.Sort(points)
	return points
}

func (s *sweeper) crashAtEachPoint(steps int, want Observation) {
	for _, point := range s.sampleCrashPoints(2 * steps) {
		s.report.Points++
		crash := &crasher{at: 1 + point/2, after: point%2 == 1}
		if err := s.withFreshScenario(func(tr *trial) error { return s.checkCrashPoint(tr, crash, want) }); err != nil {
			s.failf("crash %s step %d of %d (%s): %v", formatCrashTiming(crash.after), crash.at, steps, lastStepName(crash), err)
		}
	}
}

func formatCrashTiming(after bool) string {
	if after {
		return "after"
	}
	return "before"
}

func lastStepName(c *crasher) string {
	if len(c.names) == 0 {
		return "none"
	}
	return c.names[len(c.names)-1]
}

// trial is one run of one scenario on fresh storage.
type trial struct {
	h       Harness
	sc      scenario
	ctx     context.Context
	storage Storage
	before  Observation
}

// withFreshScenario sets up the scenario on fresh storage and calls use. It returns
// cairn.ErrNotSupported if the pool lacks a required capability.
func (s *sweeper) withFreshScenario(use func(*trial) error) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), cmp.Or(s.h.Patience, sweepTimeout))
	defer cancel()
	storage, remove := s.h.New(s.t)
	defer remove()
	tr := &trial{h: s.h, sc: s.sc, ctx: ctx, storage: storage}
	if err := tr.withPool(runStepWithoutFaults, tr.setUpScenario); err != nil {
		return fmt.Errorf("prepare: %w", err)
	}
	return use(tr)
}

// checkCrashFreeRun validates the result of the run without a crash, which is the reference for all
// other runs.
func (tr *trial) checkCrashFreeRun(want Observation) error {
	if len(want.Debris) > 0 {
		return fmt.Errorf("leaves %v", want.Debris)
	}
	for _, name := range []string{"foreign/bystander", "r10"} {
		if want.Prints[name] != tr.before.Prints[name] {
			return fmt.Errorf("%s has changed or is missing", name)
		}
	}
	gone := tr.sc.result == ""
	if object := want.findObject(tr.sc.result); !gone && (!object.Ready || object.Epoch != actionEpoch) {
		return fmt.Errorf("leaves %s with ready %t and epoch %d; want epoch %d", tr.sc.result, object.Ready, object.Epoch, actionEpoch)
	}
	return nil
}

func (tr *trial) setUpScenario(p drivers.Pool) error {
	for _, action := range slices.Concat(bystanders, tr.sc.setup) {
		if err := tr.runAction(p, action); err != nil {
			return err
		}
	}
	if !tr.sc.action.canRunOn(p) {
		return fmt.Errorf("%s: %w", tr.sc.action.Name, cairn.ErrNotSupported)
	}
	var err error
	tr.before, err = Observe(tr.ctx, p, tr.storage, tr.h.Data)
	return err
}

func (tr *trial) runAction(p drivers.Pool, action Action) error {
	if !action.canRunOn(p) {
		return fmt.Errorf("%s: %w", action.Name, cairn.ErrNotSupported)
	}
	if err := action.Do(tr.ctx, p, tr.storage, tr.h.Data); err != nil {
		return fmt.Errorf("%s: %w", action.Name, err)
	}
	return nil
}

// withPool opens the pool, calls use, and closes the pool.
func (tr *trial) withPool(step Step, use func(drivers.Pool) error) error {
	p, err := tr.storage.Open(tr.ctx, step)
	if err != nil {
		return fmt.Errorf("open: %w", err)
	}
	return errors.Join(use(p), tr.storage.Close(p))
}

// runActionAndObservePool opens the pool, runs the action, and returns the resulting state. Crashes
// during the opening are injected only in the first scenario, because that part is the same in all
// scenarios.
func (tr *trial) runActionAndObservePool(c *crasher) (Observation, error) {
	var seen Observation
	opened := tr.sc.name == scenarios[0].name
	step := func(name string, do func() error) error {
		if !opened {
			return do()
		}
		return c.runStepOrCrash(name, do)
	}
	err := tr.withPool(step, func(p drivers.Pool) error {
		opened = true
		if err := tr.runAction(p, tr.sc.action); err != nil {
			return err
		}
		var err error
		seen, err = Observe(tr.ctx, p, tr.storage, tr.h.Data)
		return err
	})
	return seen, err
}

// checkCrashPoint injects one crash, then checks the state after the crash and after recovery.
func (s *sweeper) checkCrashPoint(tr *trial, crash *crasher, want Observation) error {
	if _, err := tr.runActionAndObservePool(crash); err == nil && !crash.crashed {
		return fmt.Errorf("the run took only %d steps this time", len(crash.names))
	}
	s.report.Covered++
	if err := tr.checkPoolIntactAfterCrash(want); err != nil {
		return fmt.Errorf("right after the crash: %w", err)
	}
	secondCrash := &crasher{at: 1 + s.r.IntN(len(crash.names)+1), after: s.r.IntN(2) == 0}
	if _, err := tr.runActionAndObservePool(secondCrash); err != nil && !secondCrash.crashed {
		return fmt.Errorf("repeated: %w", err)
	}
	if err := tr.checkPoolIntactAfterCrash(want); err != nil {
		return fmt.Errorf("after a second crash %s step %d (%s): %w", formatCrashTiming(secondCrash.after), secondCrash.at, lastStepName(secondCrash), err)
	}
	for _, what := range []string{"repeated", "repeated once more"} {
		got, err := tr.runActionAndObservePool(&crasher{})
		if err == nil {
			err = tr.checkMatchesCrashFreeRun(got, want)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
	}
	return tr.withPool(runStepWithoutFaults, func(p drivers.Pool) error { return tr.checkResultSurvivesRestart(p, want) })
}

// checkMatchesCrashFreeRun compares the result of the trial with that of the run without a crash.
func (tr *trial) checkMatchesCrashFreeRun(got, want Observation) error {
	if tr.sc.action.RevertsIfNeeded {
		got, want = got.withRevertedFieldsCleared(), want.withRevertedFieldsCleared()
	}
	return compareObservations(got, want)
}

func compareObservations(got, want Observation) error {
	if got.String() != want.String() {
		return fmt.Errorf("final state differs from that of the run without faults:\n--- got\n%s--- want\n%s", got, want)
	}
	for name, sum := range want.Prints {
		if got.Prints[name] != sum {
			return fmt.Errorf("%s holds\n%s\nnot\n%s", name, got.Prints[name], sum)
		}
	}
	return nil
}

// checkPoolIntactAfterCrash checks the storage after a crash and before recovery. Every ready
// object must match its state either before or after the action. An object that exists in both
// states must still exist.
func (tr *trial) checkPoolIntactAfterCrash(after Observation) error {
	return tr.withPool(runStepWithoutFaults, func(p drivers.Pool) error {
		got, err := Observe(tr.ctx, p, tr.storage, tr.h.Data)
		if err != nil {
			return err
		}
		return tr.checkObjectsIntact(got, after)
	})
}

func (tr *trial) checkObjectsIntact(got, after Observation) error {
	for name, sum := range got.Prints {
		if sum != tr.before.Prints[name] && sum != after.Prints[name] {
			return fmt.Errorf("%s is reported as ready, but matches neither its old nor its new contents:\n%s", name, sum)
		}
	}
	for name := range tr.before.Prints {
		_, stays := after.Prints[name]
		if _, exists := got.Prints[name]; stays && !exists {
			return fmt.Errorf("%s no longer exists", name)
		}
	}
	for _, object := range got.Objects {
		old, new := tr.before.findObject(object.ID), after.findObject(object.ID)
		if object.Ready && object.Epoch < old.Epoch {
			return fmt.Errorf("the epoch of %s decreased from %d to %d", object.ID, old.Epoch, object.Epoch)
		}
		if object.Ready && object.Size != old.Size && object.Size != new.Size {
			return fmt.Errorf("%s has size %d, neither %d nor %d", object.ID, object.Size, old.Size, new.Size)
		}
	}
	return nil
}

// checkResultSurvivesRestart checks that the result survives another restart, and that every
// replica then rejects a lower epoch.
func (tr *trial) checkResultSurvivesRestart(p drivers.Pool, want Observation) error {
	got, err := Observe(tr.ctx, p, tr.storage, tr.h.Data)
	if err == nil {
		err = tr.checkMatchesCrashFreeRun(got, want)
	}
	if err != nil {
		return fmt.Errorf("after another restart: %w", err)
	}
	for _, object := range want.Objects {
		if err := p.Delete(tr.ctx, object.ID, object.Epoch-1); !errors.Is(err, cairn.ErrStale) {
			return fmt.Errorf("delete of %s with epoch %d below %d: %v; want cairn.ErrStale", object.ID, object.Epoch-1, object.Epoch, err)
		}
	}
	return nil
}
