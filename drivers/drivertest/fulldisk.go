package drivertest

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// needsNoSpace matches the names of steps that work on a full disk.
var needsNoSpace = regexp.MustCompile(`^(remove|delete|drop|sync|restore blocks|make removable|COMMIT take \w+ away)`)

// FullDisk simulates a disk that fills up at a chosen step. That step fails with ENOSPC, as does
// every later step that needs space. The zero value never fills up.
type FullDisk struct {
	mu    sync.Mutex
	steps int
	at    int
	first string
}

// FillAt resets the step counter and makes the disk full from the given step on. With 0, the disk
// never fills up.
func (d *FullDisk) FillAt(step int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.steps, d.at, d.first = 0, step, ""
}

// Steps returns the number of steps since FillAt, and the name of the first step that failed, if
// any.
func (d *FullDisk) Steps() (count int, failed string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.steps, d.first
}

// Step runs do, or returns ENOSPC if the disk is full. It has the signature of type Step.
func (d *FullDisk) Step(name string, do func() error) error {
	if d.shouldFail(name) {
		return fmt.Errorf("%s: %w", name, syscall.ENOSPC)
	}
	return do()
}

func (d *FullDisk) shouldFail(name string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.steps++; d.steps == d.at {
		d.first = name
		return true
	}
	return d.first != "" && !needsNoSpace.MatchString(name)
}

// FullDiskSweep runs every scenario of CrashSweep with a disk that fills up at each step. The
// action must fail with cairn.ErrNoSpace, damage nothing and leave no partial copy. Once there is
// space, it must succeed in the same process. CAIRN_SWEEP_EVERY and CAIRN_SEED choose the sample.
func FullDiskSweep(t *testing.T, h Harness) {
	seed := testseed.Get(t)
	h.Every = SweepSampleInterval(t, cmp.Or(h.Every, defaultEvery))
	t.Logf("full-disk sweep CAIRN_SEED=%d, one step in %d", seed, h.Every)
	report := sweepScenarios(t, h, seed, (*sweeper).fillDiskAtEachStep)
	t.Logf("steps covered: %d of %d in %d scenarios", report.Covered, report.Points, report.Scenarios)
	if report.Covered != report.Points || report.Points == 0 {
		t.Errorf("steps covered: %d of %d", report.Covered, report.Points)
	}
	for _, failure := range report.Failures {
		t.Error(failure)
	}
}

// fillDiskAtEachStep reruns the scenario with the disk filling up at each sampled step. It first
// recounts the steps, to exclude those of opening and closing the pool.
func (s *sweeper) fillDiskAtEachStep(_ int, want Observation) {
	disk := &FullDisk{}
	var steps int
	err := s.withFreshScenario(func(tr *trial) error {
		return tr.withPool(disk.Step, func(p drivers.Pool) error {
			disk.FillAt(0)
			err := tr.runAction(p, tr.sc.action)
			steps, _ = disk.Steps()
			return err
		})
	})
	if err != nil {
		s.failf("with space: %v", err)
		return
	}
	for _, step := range s.sampleCrashPoints(steps) {
		s.report.Points++
		disk.FillAt(0)
		err := s.withFreshScenario(func(tr *trial) error {
			return tr.withPool(disk.Step, func(p drivers.Pool) error { return s.checkRecoveryFromFullDisk(tr, p, disk, step+1, want) })
		})
		if err != nil {
			s.failf("disk full from step %d of %d: %v", step+1, steps, err)
		}
	}
}

func (s *sweeper) checkRecoveryFromFullDisk(tr *trial, p drivers.Pool, disk *FullDisk, step int, want Observation) error {
	disk.FillAt(step)
	err := tr.runAction(p, tr.sc.action)
	count, failed := disk.Steps()
	if failed == "" {
		return fmt.Errorf("the run took only %d steps this time", count)
	}
	s.report.Covered++
	if err != nil && !errors.Is(err, cairn.ErrNoSpace) {
		return fmt.Errorf("%s: %w; want cairn.ErrNoSpace", failed, err)
	}
	got, err := Observe(tr.ctx, p, tr.storage, tr.h.Data)
	if err == nil {
		err = tr.checkObjectsIntact(got, want)
	}
	// Check that no partial copy remains. Skip this if the failed step was a cleanup step, because
	// then the copy could not be removed.
	if err == nil && !needsNoSpace.MatchString(failed) {
		err = tr.checkNoPartialCopy(got, want)
	}
	if err != nil {
		return fmt.Errorf("%s: while the disk is full: %w", failed, err)
	}
	disk.FillAt(0)
	if err = tr.runAction(p, tr.sc.action); err == nil {
		got, err = Observe(tr.ctx, p, tr.storage, tr.h.Data)
	}
	if err == nil {
		err = tr.checkMatchesCrashFreeRun(got, want)
	}
	if err != nil {
		return fmt.Errorf("%s: after freeing space: %w", failed, err)
	}
	return nil
}

// checkNoPartialCopy returns an error if the failed action left an incomplete replica or snapshot,
// or new debris. Adoption is exempt: it copies nothing and may have to keep its ownership mark.
func (tr *trial) checkNoPartialCopy(got, want Observation) error {
	if len(got.Debris) > 0 && !slices.Equal(got.Debris, tr.before.Debris) {
		return fmt.Errorf("leaves %v", got.Debris)
	}
	for _, object := range got.Objects {
		if !object.Ready && want.findObject(object.ID).Ready && tr.before.findObject(object.ID).ID == "" && tr.sc.name != "adopt" {
			return fmt.Errorf("leaves an incomplete replica %s", object.ID)
		}
		for _, snap := range object.Snapshots {
			if _, isWanted := want.Prints[string(object.ID)+"@"+string(snap.ID)]; isWanted && !snap.Ready {
				return fmt.Errorf("leaves an incomplete snapshot %s", snap.ID)
			}
		}
	}
	return nil
}
